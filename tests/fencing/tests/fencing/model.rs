//! The protocol as a model: possible actions and required properties.

use stateright::{Model, Property};

use super::arithmetic::{FAST, SLOW};
use super::exemption::{self, Exemption};
use super::protocol::{Defect, Protocol, Scenario};
use super::world::{Action, Isolation, Message, Worker, World};

pub const NEVER_TWICE: &str = "never two live instances";
pub const NEVER_STUCK: &str = "after a loss the slot can be reassigned";
pub const RUNS: &str = "the task runs on either worker";
pub const RUNS_ON: &str = "the task outlives its lease without managers";
pub const AWAITED: &str = "a rival waits for a task that outlives its lease on an isolated worker";

impl Protocol {
    fn actions_of(&self, world: &World, w: u8, actions: &mut Vec<Action>) {
        let at = usize::from(w);
        let worker = &world.workers[at];
        if worker.is_frozen {
            actions.push(Action::Thaw(w));
        } else if worker.runs && (w == 0 || self.scenario == Scenario::Stop) {
            actions.push(Action::Freeze(w));
        }
        let reaches = self.reaches_managers(world, at);
        if w == 1 && self.scenario != Scenario::Stop {
            actions.extend(world.leader.map(|_| Action::Exchange));
        } else if !worker.is_frozen && reaches {
            actions.push(Action::Send(w));
        }
        match worker.message {
            Message::Heartbeat { .. } if reaches => {
                actions.extend(world.leader.map(|_| Action::Grant(w)));
                actions.extend(world.has_stale_leader.then_some(Action::GrantStale(w)));
            }
            Message::Grant { .. } if reaches && !worker.is_frozen => actions.push(Action::Deliver(w)),
            _ => {}
        }
        if self.scenario != Scenario::Stop && world.isolation != Isolation::FromAll && worker.runs && !worker.is_frozen
        {
            actions.push(Action::Probe(w));
        }
        if !world.down[at] && self.is_due(world, at) {
            actions.push(Action::MarkDown(w));
        }
        if world.leader.is_some()
            && world.owner.is_none()
            && !world.down[at]
            && (w == 0 || !world.exemption.has_no_rival)
        {
            actions.push(Action::Assign(w));
        }
    }

    /// Whether the slot can move to the other worker if its current worker never responds again and everything else
    /// works.
    fn can_be_reassigned(&self, world: &World) -> bool {
        let Some(lost) = world.owner.filter(|_| world.exemption.is_settled()) else { return true };
        let mut world = world.clone();
        let other = 1 - lost;
        let ways = [
            Action::Deliver(other),
            Action::Assign(other),
            Action::MarkDown(lost),
            Action::Thaw(other),
            Action::Elect(0),
            Action::Isolate(Isolation::None),
            Action::Exchange,
            Action::Grant(other),
            Action::Send(other),
        ];
        let mut able = Vec::new();
        for _ in 0..=self.oldest_silence {
            for action in ways.iter().cycle().take(4 * ways.len()) {
                let is_needed = match action {
                    Action::Elect(_) => world.leader.is_none(),
                    Action::Isolate(_) => other == 0 && world.isolation != Isolation::None,
                    Action::Send(_) => world.workers[usize::from(other)].message == Message::Nothing,
                    Action::Exchange => other == 1,
                    _ => true,
                };
                // The list is empty after each change of the world.
                if is_needed && able.is_empty() {
                    self.actions(&world, &mut able);
                }
                if is_needed && able.contains(action) {
                    world = self.after(&world, *action);
                    able.clear();
                }
            }
            if world.workers[usize::from(other)].runs && world.owner == Some(other) {
                return true;
            }
            world = self.after(&world, Action::Tick);
            able.clear();
        }
        false
    }
}

impl Model for Protocol {
    type State = World;
    type Action = Action;

    /// One state for each combination of extreme clock rates.
    fn init_states(&self) -> Vec<World> {
        let paces = [[SLOW, SLOW], [SLOW, FAST], [FAST, SLOW]];
        let managers = [[FAST, FAST], [FAST, SLOW]];
        let world = |workers_pace, managers_pace| World {
            workers_pace,
            managers_pace,
            leader: Some(0),
            has_stale_leader: false,
            silent: [0; 2],
            down: [false; 2],
            owner: None,
            isolation: Isolation::None,
            found: [false; 2],
            workers: [Worker::new(self.oldest_lease); 2],
            exemption: Exemption::default(),
        };
        if self.has_exemptions {
            // Exemptions add no time of their own. These clocks leave no margin between a task's end and its rival.
            return vec![world([SLOW, SLOW], [FAST, FAST])];
        }
        paces.into_iter().flat_map(|workers| managers.map(|managers| world(workers, managers))).collect()
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        if !self.is_overdue(world) {
            actions.push(Action::Tick);
        }
        actions.extend([Action::Elect(0), Action::Elect(1)]);
        if let Scenario::StopIfIsolated { .. } = self.scenario {
            actions.push(Action::LoseLeader);
            actions.extend([Isolation::None, Isolation::FromManagers, Isolation::FromAll].map(Action::Isolate));
        }
        if self.has_exemptions {
            actions.extend(exemption::actions(self, world).map(Action::Exemption));
        }
        for w in 0..2 {
            self.actions_of(world, w, actions);
        }
    }

    fn next_state(&self, world: &World, action: Action) -> Option<World> {
        Some(self.after(world, action))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always(NEVER_TWICE, |_, world: &World| !world.workers.iter().all(|worker| worker.runs)),
            Property::sometimes(RUNS, |_, world: &World| world.workers[1].runs),
        ];
        if matches!(self.defect, Defect::None | Defect::NeverMarksDown) {
            properties.push(Property::always(NEVER_STUCK, |protocol: &Self, world| protocol.can_be_reassigned(world)));
            if self.scenario != Scenario::Stop {
                properties.push(Property::sometimes(RUNS_ON, |protocol: &Self, world: &World| {
                    (0..2).any(|w| {
                        world.workers[w].runs && protocol.is_expired(world, w) && !protocol.must_stop(world, w)
                    })
                }));
            }
        }
        if self.has_exemptions {
            properties.push(Property::sometimes(AWAITED, |protocol: &Self, world: &World| {
                let runs_on = world.workers[0].runs && protocol.is_expired(world, 0) && !protocol.must_stop(world, 0);
                runs_on && world.isolation == Isolation::FromAll && world.down[0] && !world.exemption.has_no_rival
            }));
        }
        properties
    }
}
