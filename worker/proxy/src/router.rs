//! The table as requests use it. A new router takes over the backends and counters of the previous one, so a change of the table
//! closes no connection.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio_util::sync::CancellationToken;

use crate::access_log::AccessLog;
use crate::backend::Backend;
use crate::status::{Meters, ServiceMeters};
use crate::table::{self, Table, Target};

#[derive(Debug, Default)]
pub(crate) struct Router {
    /// Without its sites.
    pub table: Table,
    pub sites: HashMap<String, Site>,
    pub backends: HashMap<Target, Arc<Backend>>,
    pub services: BTreeMap<String, Arc<ServiceMeters>>,
    pub access_log: Option<AccessLog>,
    /// Cancelled when the task cannot answer any more.
    tasks: HashMap<u64, CancellationToken>,
}

#[derive(Debug)]
pub(crate) struct Site {
    routes: Vec<Arc<Route>>,
    pub challenges: BTreeMap<String, String>,
}

#[derive(Debug)]
pub(crate) struct Route {
    path: String,
    pub service: String,
    pub requires_https: bool,
    pub meters: Arc<ServiceMeters>,
    backends: Vec<Arc<Backend>>,
    turn: AtomicUsize,
}

impl Router {
    pub fn new(mut table: Table, previous: &Self, meters: &Arc<Meters>) -> Self {
        let mut router = Self::default();
        for (task, gone) in &previous.tasks {
            match table.live_tasks.contains(task) {
                true => _ = router.tasks.insert(*task, gone.clone()),
                false => gone.cancel(),
            }
        }
        router.meters_of("", previous);
        for (host, table::Site { routes, challenges }) in std::mem::take(&mut table.sites) {
            let routes = routes.into_iter().map(|route| Arc::new(router.route(route, previous))).collect();
            router.sites.insert(host, Site { routes, challenges });
        }
        let known_log = previous.access_log.clone().filter(|_| previous.table.access_log == table.access_log);
        let access_log = known_log.or_else(|| Some(AccessLog::start(table.access_log.clone()?, meters.clone())));
        Self { table, access_log, ..router }
    }

    fn meters_of(&mut self, service: &str, previous: &Self) -> Arc<ServiceMeters> {
        let known = || previous.services.get(service).cloned().unwrap_or_default();
        self.services.entry(service.to_owned()).or_insert_with(known).clone()
    }

    fn route(
        &mut self,
        table::Route { path, service, requires_https, targets }: table::Route,
        previous: &Self,
    ) -> Route {
        let backend = |target: Target| {
            let gone = self.tasks.entry(target.task).or_default().clone();
            let known = previous.backends.get(&target).cloned();
            let backend = || known.unwrap_or_else(|| Arc::new(Backend::new(target.clone(), gone)));
            self.backends.entry(target.clone()).or_insert_with(backend).clone()
        };
        let backends = targets.into_iter().map(backend).collect();
        let meters = self.meters_of(&service, previous);
        Route { path, service, requires_https, meters, backends, turn: AtomicUsize::new(0) }
    }

    pub fn find(&self, host: &str, path: &str) -> Option<&Arc<Route>> {
        let is_below = |rest: &str| rest.is_empty() || rest.starts_with('/');
        let matches =
            |route: &&Arc<Route>| route.path.is_empty() || path.strip_prefix(&route.path).is_some_and(is_below);
        self.sites.get(host)?.routes.iter().find(matches)
    }

    pub fn trusts(&self, client: IpAddr) -> bool {
        self.table.trusted_proxies.iter().any(|subnet| subnet.contains(&client))
    }
}

impl Route {
    /// Returns the next backend in turn whose task is not in `tried`. One that has just failed comes last.
    pub fn choose(&self, tried: &[u64]) -> Option<&Arc<Backend>> {
        let first = self.turn.fetch_add(1, Ordering::Relaxed).checked_rem(self.backends.len())?;
        let (last, next) = self.backends.split_at(first);
        let mut untried = next.iter().chain(last).filter(|backend| !tried.contains(&backend.target.task));
        untried.clone().find(|backend| !backend.is_avoided()).or_else(|| untried.next())
    }
}
