//! The flags that the table of container options declares.

use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, value_parser};
use goat_core::model::ContainerOptions;
use goat_core::model::container::{ContainerOption, Kind};
use goat_proto::v1;

use super::{device, network, swap, ulimit};
use crate::values;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct DeclaredFlags {
    /// The fields whose flags were given, since a given value may be the default.
    fields: Vec<&'static str>,
    values: ContainerOptions,
}

impl DeclaredFlags {
    pub fn apply(&self, options: &mut ContainerOptions) {
        let given = &self.values;
        // As in docker, a capability moves from one list to the other.
        for list in [&mut options.cap_add, &mut options.cap_drop] {
            list.retain(|name| !given.cap_add.contains(name) && !given.cap_drop.contains(name));
        }
        for option in ContainerOption::with_flags().filter(|option| self.fields.contains(&option.field)) {
            match (&option.kind, option.flag.is_additive) {
                (Kind::Words(field) | Kind::Lines(field), true) => {
                    field.get_mut(options).extend_from_slice(field.get(given));
                }
                (Kind::Pairs(field), true) => field.get_mut(options).extend(field.get(given).clone()),
                _ => (option.copy)(options, given),
            }
        }
    }
}

fn define(ContainerOption { flag, kind, .. }: &ContainerOption) -> Arg {
    let arg = Arg::new(flag.name).long(flag.name).short(flag.short).alias(flag.alias);
    let arg = arg.value_name(flag.value_name).help(flag.help);
    match kind {
        Kind::Text(_) => arg,
        Kind::Words(_) | Kind::Lines(_) | Kind::Hosts(_) => arg.action(ArgAction::Append),
        Kind::Pairs(_) | Kind::Namespaces(_) => arg.action(ArgAction::Append).value_parser(values::key_value),
        Kind::Switch(..) => {
            arg.value_parser(value_parser!(bool)).num_args(0..=1).require_equals(true).default_missing_value("true")
        }
        Kind::Integer(_) => arg.value_parser(value_parser!(i32)).allow_negative_numbers(true),
        Kind::Count(_) | Kind::OptionalCount(_) => arg.value_parser(value_parser!(u32)),
        Kind::Bytes(_) => arg.value_parser(values::bytes),
        Kind::BytesOrUnlimited(_) => arg.value_parser(swap).allow_negative_numbers(true),
        Kind::Milliseconds(_) => arg.value_parser(values::duration_or_zero),
        Kind::Ulimits(_) => arg.action(ArgAction::Append).value_parser(ulimit),
        Kind::Devices(_) => arg.action(ArgAction::Append).value_parser(device),
        Kind::Networks(_) => arg.action(ArgAction::Append).value_parser(network),
    }
}

/// Stores the values of a flag. Their types are those of the parsers in [`define`].
fn read(option: &ContainerOption, matches: &ArgMatches, options: &mut ContainerOptions) {
    fn all<T: Clone + Send + Sync + 'static>(matches: &ArgMatches, id: &str) -> impl Iterator<Item = T> {
        matches.get_many::<T>(id).into_iter().flatten().cloned()
    }
    fn one<T: Clone + Default + Send + Sync + 'static>(matches: &ArgMatches, id: &str) -> T {
        all(matches, id).next().unwrap_or_default()
    }
    let id = option.flag.name;
    match &option.kind {
        Kind::Text(to) => to.set(options, one(matches, id)),
        Kind::Words(to) | Kind::Lines(to) | Kind::Hosts(to) => to.set(options, all::<String>(matches, id).collect()),
        Kind::Pairs(to) | Kind::Namespaces(to) => to.set(options, all::<(String, String)>(matches, id).collect()),
        Kind::Switch(to, _) => to.set(options, one(matches, id)),
        Kind::Integer(to) => to.set(options, one(matches, id)),
        Kind::Count(to) => to.set(options, one(matches, id)),
        Kind::OptionalCount(to) => to.set(options, Some(one(matches, id))),
        Kind::Bytes(to) => to.set(options, one(matches, id)),
        Kind::BytesOrUnlimited(to) => to.set(options, one(matches, id)),
        Kind::Milliseconds(to) => to.set(options, values::duration_ms(one::<Duration>(matches, id))),
        Kind::Ulimits(to) => to.set(options, all::<v1::Ulimit>(matches, id).map(Into::into).collect()),
        Kind::Devices(to) => to.set(options, all::<v1::Device>(matches, id).map(Into::into).collect()),
        Kind::Networks(to) => to.set(options, all::<v1::NetworkAttachment>(matches, id).map(Into::into).collect()),
    }
}

impl Args for DeclaredFlags {
    fn augment_args(command: Command) -> Command {
        command.args(ContainerOption::with_flags().map(define))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for DeclaredFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut flags = Self::default();
        flags.update_from_arg_matches(matches)?;
        Ok(flags)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for option in ContainerOption::with_flags().filter(|option| matches.contains_id(option.flag.name)) {
            self.fields.push(option.field);
            read(option, matches, &mut self.values);
        }
        Ok(())
    }
}
