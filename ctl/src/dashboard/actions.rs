//! The changes that pages offer. Each is the request of one command, which the managers check like any other.

use goat_core::model::access::Grant;
use goat_proto::known_fields::declare;
use goat_proto::rules::{self, Rule};
use goat_proto::v1;

use super::location::Location;
use super::shared_state::Dashboard;
use crate::client::{Client, Control, new_request_id};
use crate::cmd::rollback_data;
use crate::exit::Failure;

/// Declares each verb: its name in forms, its command, the RPC whose rule decides who is offered it, and the function that runs it.
/// In a command, `NAME` and `N` stand for the action's values.
macro_rules! verbs {
    ($($(#[$doc:meta])* $verb:ident: $key:literal, $line:literal, $rule:expr, $run:ident;)+) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Verb {
            $($(#[$doc])* $verb,)+
        }

        impl Verb {
            const ALL: &[Self] = &[$(Self::$verb),+];

            const fn row(self) -> Row {
                match self {
                    $(Self::$verb => Row { key: $key, line: $line, rule: $rule },)+
                }
            }
        }

        impl Action {
            /// Returns the warnings as soon as the change is accepted. The page shows its progress.
            pub async fn run(&self, dashboard: &Dashboard) -> Warnings {
                match self.verb {
                    $(Verb::$verb => $run(self, dashboard).await,)+
                }
            }
        }
    };
}

verbs! {
    Scale: "scale", "goatctl service scale NAME N", Some(rules::Control::ScaleService), scale;
    Restart: "restart", "goatctl service restart NAME", Some(rules::Control::UpdateService), restart;
    RollBack: "rollback", "goatctl service rollback NAME --to N", Some(rules::Control::RollBackService), roll_back;
    /// Continues an update after its canary, or after a pause.
    Promote: "promote", "goatctl service resume NAME", Some(rules::Control::SetUpdatePaused), resume;
    PromoteManager: "promote-manager", "goatctl manager promote NAME", Some(rules::Control::SetManager), promote_manager;
    Drain: "drain", "goatctl node drain NAME --deadline 10m", Some(rules::Control::SetNodeAvailability), drain;
    Activate: "activate", "goatctl node activate NAME", Some(rules::Control::SetNodeAvailability), activate;
    Kill: "kill", "testcluster kill NAME", None, disturb;
    KillMachine: "kill-machine", "testcluster kill NAME --with-tasks", None, disturb;
    Start: "start", "testcluster start NAME", None, disturb;
    Cut: "cut", "testcluster isolate NAME", None, disturb;
    Heal: "heal", "testcluster heal", None, disturb;
}

struct Row {
    key: &'static str,
    line: &'static str,
    /// `None` for the faults of a test cluster, which no manager sees. They are offered to admins.
    rule: Option<Rule>,
}

type Warnings = Result<Vec<String>, Failure>;

/// The deadline in the command of [`Verb::Drain`].
const DRAIN_WITHIN_MS: u64 = 10 * 60_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Action {
    pub verb: Verb,
    pub name: String,
    /// The replicas or the revision.
    pub number: u32,
}

impl Action {
    pub fn new(verb: Verb, name: &str) -> Self {
        Self { verb, name: name.into(), number: 0 }
    }

    pub fn parse(form: &Location) -> Option<Self> {
        let verb = *Verb::ALL.iter().find(|verb| verb.row().key == form.get("verb"))?;
        let has_number = verb.row().line.split(' ').any(|word| word == "N");
        let number = if has_number { form.get("number").parse().ok()? } else { 0 };
        // The name must not be taken for an option.
        (!form.get("name").starts_with('-')).then(|| Self { verb, name: form.get("name").into(), number })
    }

    pub fn key(&self) -> &'static str {
        self.verb.row().key
    }

    fn words(&self) -> Vec<String> {
        let word = |word| match word {
            "NAME" => self.name.clone(),
            "N" => self.number.to_string(),
            word => word.to_owned(),
        };
        self.verb.row().line.split(' ').map(word).collect()
    }

    /// Returns the command that does the same, for a shell.
    pub fn line(&self) -> String {
        shlex::try_join(self.words().iter().map(String::as_str)).unwrap_or_default()
    }

    /// Whether a page offers the action. `stack` is that of its service.
    pub fn is_allowed(&self, grant: &Grant, stack: Option<&str>) -> bool {
        match self.verb.row().rule {
            Some(rule) => rule.allows(grant, stack),
            None => grant.is_admin(),
        }
    }
}

async fn scale(action: &Action, dashboard: &Dashboard) -> Warnings {
    let request = v1::ScaleServiceRequest {
        request_id: new_request_id(),
        reference: action.name.clone(),
        replicas: action.number,
    };
    Ok(dashboard.writer.unary(request, Control::scale_service).await?.warnings)
}

async fn roll_back(action: &Action, dashboard: &Dashboard) -> Warnings {
    rollback_data::check(&dashboard.writer, &action.name, Some(action.number), false).await?;
    let request = v1::RollBackServiceRequest {
        request_id: new_request_id(),
        reference: action.name.clone(),
        revision: Some(action.number),
        message: String::new(),
    };
    Ok(dashboard.writer.unary(request, Control::roll_back_service).await?.warnings)
}

async fn resume(action: &Action, dashboard: &Dashboard) -> Warnings {
    let request =
        v1::SetUpdatePausedRequest { request_id: new_request_id(), reference: action.name.clone(), paused: false };
    Ok(dashboard.writer.unary(request, Control::set_update_paused).await?.warnings)
}

async fn promote_manager(action: &Action, dashboard: &Dashboard) -> Warnings {
    let request = v1::SetManagerRequest {
        request_id: new_request_id(),
        reference: action.name.clone(),
        standing: "voter".into(),
        force: false,
    };
    let reply = dashboard.writer.unary(request, Control::set_manager).await?;
    Ok(Vec::from_iter(Some(reply.advice).filter(|advice| !advice.is_empty())))
}

async fn drain(action: &Action, dashboard: &Dashboard) -> Warnings {
    set_availability(&dashboard.writer, &action.name, "drain", Some(DRAIN_WITHIN_MS)).await
}

async fn activate(action: &Action, dashboard: &Dashboard) -> Warnings {
    set_availability(&dashboard.writer, &action.name, "active", None).await
}

async fn set_availability(client: &Client, node: &str, availability: &str, within_ms: Option<u64>) -> Warnings {
    let request = v1::SetNodeAvailabilityRequest {
        request_id: new_request_id(),
        reference: node.into(),
        availability: availability.into(),
        within_ms,
        ..Default::default()
    };
    Ok(client.unary(request, Control::set_node_availability).await?.warnings)
}

async fn disturb(action: &Action, dashboard: &Dashboard) -> Warnings {
    let cluster = dashboard.test_cluster.as_ref().ok_or_else(|| Failure::failed("this is not a test cluster"))?;
    cluster.run(&action.words()[1..]).await.map(|_| Vec::new())
}

async fn restart(action: &Action, dashboard: &Dashboard) -> Warnings {
    let client = &dashboard.writer;
    let reference = action.name.clone();
    let request = v1::GetServiceRequest { read: None, reference: reference.clone() };
    let service = client.unary(request, Control::get_service).await?;
    let request = v1::UpdateServiceRequest {
        request_id: new_request_id(),
        reference,
        seen_version: Some(service.version),
        spec: service.spec,
        force: true,
        message: "restart".into(),
    };
    let reply =
        client.unary(request, async |control: &mut Control, request| control.update_service(declare(request)).await);
    Ok(reply.await?.warnings)
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use goat_core::model::access::ClientRole;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn the_line_of_each_action_is_a_command_of_goatctl() {
        for &verb in Verb::ALL.iter().filter(|verb| verb.row().line.starts_with("goatctl")) {
            let line = Action { verb, name: "a b'; c".into(), number: 2 }.line();
            let words = shlex::split(&line).expect("the line is quoted");
            assert!(words.contains(&"a b'; c".to_owned()), "{line}");
            Cli::try_parse_from(words).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }

    #[test]
    fn a_deployer_is_offered_only_the_changes_of_its_services() {
        let offered = |grant: &Grant, stack| {
            let verbs = Verb::ALL.iter().filter(|verb| Action::new(**verb, "a").is_allowed(grant, Some(stack)));
            Vec::from_iter(verbs.copied())
        };
        let deployer = Grant { role: ClientRole::Deployer, stacks: ["shop".into()].into(), ..Grant::default() };
        assert_eq!(offered(&deployer, "shop"), [Verb::Scale, Verb::Restart, Verb::RollBack, Verb::Promote]);
        assert_eq!(offered(&deployer, "bank"), []);
        assert_eq!(offered(&Grant::viewer(), "shop"), []);
        assert_eq!(offered(&Grant::default(), "shop"), Verb::ALL);
    }
}
