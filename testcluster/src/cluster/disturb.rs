//! Faults of links and disks that can be injected into a running cluster.

use std::time::Duration;

use super::layout::{self, Layout};
use super::network_proxy::LinkRule;
use super::network_proxy::shape::Shape;
use super::options::Options;
use super::{Cluster, slow_disk};
use crate::Error;

const PRELOAD: &str = "LD_PRELOAD";

/// Configures every member to load the library that slows disks down, if the options ask for it.
pub(super) fn prepare_disks(layout: &Layout, options: &mut Options) -> Result<(), Error> {
    if !options.slow_disks {
        return Ok(());
    }
    for member in layout.members() {
        let env = options.env.entry(member.name()).or_default();
        let preloaded = env.iter().position(|(name, _)| name == PRELOAD).map(|at| env.remove(at).1);
        env.extend(slow_disk::prepare(layout, &options.binaries, member, preloaded.as_deref())?);
    }
    Ok(())
}

impl Cluster {
    /// Cuts the link between two members, or with `one_way` only the direction from the first to the second.
    pub fn cut(&self, from: &str, to: &str, one_way: bool) -> Result<(), Error> {
        self.set_rule(from, to, one_way, Some(LinkRule::Cut))
    }

    /// Delays traffic from one member to another, and in the reverse direction unless `one_way`.
    pub fn delay(&self, from: &str, to: &str, one_way: bool, delay: Duration) -> Result<(), Error> {
        self.shape(from, to, one_way, Shape::delayed(delay))
    }

    /// Shapes traffic from one member to another, and in the reverse direction unless `one_way`.
    pub fn shape(&self, from: &str, to: &str, one_way: bool, shape: Shape) -> Result<(), Error> {
        self.set_rule(from, to, one_way, (!shape.is_none()).then_some(LinkRule::Shape(shape)))
    }

    fn set_rule(&self, from: &str, to: &str, one_way: bool, rule: Option<LinkRule>) -> Result<(), Error> {
        if self.layout.is_direct {
            return Err(Error::usage("this cluster was started for benchmarks, without links that can be cut"));
        }
        let known = |name: &str| {
            if name == layout::CLIENT { Ok(None) } else { self.layout.find(name).map(Some) }
        };
        let ends = [known(from)?, known(to)?];
        if from == to || ends.iter().all(Option::is_none) {
            return Err(Error::usage(format!(
                "there is no link between {from} and {to}: name two members, or a member and client"
            )));
        }
        self.links.set(from, to, rule);
        if !one_way {
            self.links.set(to, from, rule);
        }
        Ok(())
    }

    /// Slows down every fsync of a member by `delay`; zero removes the delay.
    pub fn slow_disk(&self, name: &str, delay: Duration, has_slow_directories: bool) -> Result<(), Error> {
        let member = self.layout.find(name)?;
        if !self.options.slow_disks {
            return Err(Error::usage(
                "this cluster was started without slow disks; start it again with `testcluster up --slow-disks`",
            ));
        }
        slow_disk::set(&self.layout, member, delay, has_slow_directories)
    }

    /// Removes all cuts, traffic shapes and disk delays.
    pub fn heal(&self) -> Result<(), Error> {
        self.links.heal();
        if self.options.slow_disks {
            slow_disk::set_all(&self.layout, Duration::ZERO)?;
        }
        Ok(())
    }

    /// Describes the members whose disks are slowed down: `m1: 90 ms`.
    pub fn slow_disks(&self) -> Vec<String> {
        if !self.options.slow_disks {
            return Vec::new();
        }
        let slow = self.layout.members().filter_map(|member| {
            let delay = slow_disk::get(&self.layout, member).filter(|delay| !delay.is_zero())?;
            Some(format!("{}: {} ms", member.name(), delay.as_secs_f64() * 1e3))
        });
        slow.collect()
    }

    /// Describes all injected faults of links and disks.
    pub fn disturbances(&self) -> Vec<String> {
        let links = self.links.describe().into_iter().map(|link| format!("link  {link}"));
        links.chain(self.slow_disks().into_iter().map(|disk| format!("disk  {disk}"))).collect()
    }
}
