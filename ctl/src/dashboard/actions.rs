//! The changes that pages offer. Each is the request of one command, which the managers check like any other.

use goat_core::model::access::Grant;
use goat_proto::known_fields::declare;
use goat_proto::v1;

use super::location::Location;
use super::shared_state::Dashboard;
use crate::client::{Client, Control, new_request_id};
use crate::exit::Failure;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    Scale,
    Restart,
    RollBack,
    /// Continues an update after its canary, or after a pause.
    Promote,
    PromoteManager,
    Drain,
    Activate,
    Kill,
    KillMachine,
    Start,
    Cut,
    Heal,
}

/// Each verb's name in forms, and its command. `NAME` and `N` stand for the action's values.
const VERBS: [(Verb, &str, &str); 12] = [
    (Verb::Scale, "scale", "goatctl service scale NAME N"),
    (Verb::Restart, "restart", "goatctl service restart NAME"),
    (Verb::RollBack, "rollback", "goatctl service rollback NAME --to N"),
    (Verb::Promote, "promote", "goatctl service resume NAME"),
    (Verb::PromoteManager, "promote-manager", "goatctl manager promote NAME"),
    (Verb::Drain, "drain", "goatctl node drain NAME --deadline 10m"),
    (Verb::Activate, "activate", "goatctl node activate NAME"),
    (Verb::Kill, "kill", "testcluster kill NAME"),
    (Verb::KillMachine, "kill-machine", "testcluster kill NAME --with-tasks"),
    (Verb::Start, "start", "testcluster start NAME"),
    (Verb::Cut, "cut", "testcluster isolate NAME"),
    (Verb::Heal, "heal", "testcluster heal"),
];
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
        let (verb, ..) = VERBS.into_iter().find(|(_, key, _)| *key == form.get("verb"))?;
        let number = if matches!(verb, Verb::Scale | Verb::RollBack) { form.get("number").parse().ok()? } else { 0 };
        // The name must not be taken for an option.
        (!form.get("name").starts_with('-')).then(|| Self { verb, name: form.get("name").into(), number })
    }

    fn row(&self) -> (Verb, &'static str, &'static str) {
        VERBS.into_iter().find(|(verb, ..)| *verb == self.verb).expect("each verb has a row")
    }

    pub fn key(&self) -> &'static str {
        self.row().1
    }

    fn words(&self) -> Vec<String> {
        let word = |word| match word {
            "NAME" => self.name.clone(),
            "N" => self.number.to_string(),
            word => word.to_owned(),
        };
        self.row().2.split(' ').map(word).collect()
    }

    /// Returns the command that does the same, for a shell.
    pub fn line(&self) -> String {
        shlex::try_join(self.words().iter().map(String::as_str)).unwrap_or_default()
    }

    /// Whether a page offers the action. `stack` is that of its service.
    pub fn is_allowed(&self, grant: &Grant, stack: Option<&str>) -> bool {
        let is_of_service = matches!(self.verb, Verb::Scale | Verb::Restart | Verb::RollBack | Verb::Promote);
        grant.has_stack(stack.filter(|_| is_of_service))
    }

    /// Returns the warnings as soon as the change is accepted. The page shows its progress.
    pub async fn run(&self, dashboard: &Dashboard) -> Result<Vec<String>, Failure> {
        let client = &dashboard.writer;
        let request_id = new_request_id();
        let reference = self.name.clone();
        Ok(match self.verb {
            Verb::Scale => {
                let request = v1::ScaleServiceRequest { request_id, reference, replicas: self.number };
                client.unary(request, Control::scale_service).await?.warnings
            }
            Verb::Restart => restart(client, reference).await?.warnings,
            Verb::RollBack => {
                let revision = Some(self.number);
                let request = v1::RollBackServiceRequest { request_id, reference, revision, message: String::new() };
                client.unary(request, Control::roll_back_service).await?.warnings
            }
            Verb::Promote => {
                let request = v1::SetUpdatePausedRequest { request_id, reference, paused: false };
                client.unary(request, Control::set_update_paused).await?.warnings
            }
            Verb::PromoteManager => {
                let request = v1::SetManagerRequest { request_id, reference, standing: "voter".into(), force: false };
                let reply = client.unary(request, Control::set_manager).await?;
                Vec::from_iter(Some(reply.advice).filter(|advice| !advice.is_empty()))
            }
            Verb::Drain | Verb::Activate => {
                let is_drain = self.verb == Verb::Drain;
                let request = v1::SetNodeAvailabilityRequest {
                    request_id,
                    reference,
                    availability: if is_drain { "drain" } else { "active" }.into(),
                    within_ms: is_drain.then_some(DRAIN_WITHIN_MS),
                    ..Default::default()
                };
                client.unary(request, Control::set_node_availability).await?.warnings
            }
            Verb::Kill | Verb::KillMachine | Verb::Start | Verb::Cut | Verb::Heal => {
                let cluster =
                    dashboard.test_cluster.as_ref().ok_or_else(|| Failure::failed("this is not a test cluster"))?;
                cluster.run(&self.words()[1..]).await.map(|_| Vec::new())?
            }
        })
    }
}

async fn restart(client: &Client, reference: String) -> Result<v1::ServiceReply, Failure> {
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
    client.unary(request, async |control: &mut Control, request| control.update_service(declare(request)).await).await
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn the_line_of_each_action_is_a_command_of_goatctl() {
        for (verb, ..) in VERBS.into_iter().filter(|(.., line)| line.starts_with("goatctl")) {
            let line = Action { verb, name: "a b'; c".into(), number: 2 }.line();
            let words = shlex::split(&line).expect("the line is quoted");
            assert!(words.contains(&"a b'; c".to_owned()), "{line}");
            Cli::try_parse_from(words).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }
}
