//! The state that all pages share: the managers' progress, the clients, the cache, and the results of actions.
//!
//! Each known manager is watched, so a new leader is seen without waiting for a timeout of the old one.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use goat_proto::v1::ManagerProgress;
use tokio::time::{sleep, timeout};

use super::cache::Cache;
use super::test_cluster::TestCluster;
use crate::client::Client;
use crate::exit::Failure;

/// Timeout of a page's request. A prediction takes up to two seconds.
const READ_TIMEOUT: Duration = Duration::from_secs(9);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A manager reports every second.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(2_500);
const RECONNECT_DELAY: Duration = Duration::from_millis(200);
const MAX_NOTICES: usize = 32;

#[derive(Debug)]
pub struct Dashboard {
    /// For the data of pages.
    pub reader: Client,
    /// For actions, with the user's timeout.
    pub writer: Client,
    pub cache: Cache,
    pub test_cluster: Option<TestCluster>,
    /// In the order of the client's addresses; empty until a browser has come.
    managers: RefCell<Vec<WatchedManager>>,
    notices: RefCell<VecDeque<Notice>>,
    notice_count: Cell<u64>,
}

/// The last report of a manager.
#[derive(Debug, Clone, Default)]
pub struct WatchedManager {
    /// Without a name if it has never answered.
    pub progress: ManagerProgress,
    pub is_live: bool,
    /// Why it does not answer; `None` before the first attempt has ended.
    pub problem: Option<String>,
}

/// The result of an action.
#[derive(Debug, Clone)]
pub struct Notice {
    number: u64,
    pub line: String,
    pub result: Result<Vec<String>, Failure>,
}

impl Dashboard {
    pub fn new(client: &Client, test_cluster: Option<TestCluster>) -> Self {
        Self {
            reader: client.with_timeout(READ_TIMEOUT),
            writer: client.with_timeout(client.timeout()),
            cache: Cache::default(),
            test_cluster,
            managers: RefCell::default(),
            notices: RefCell::default(),
            notice_count: Cell::new(0),
        }
    }

    pub fn managers(&self) -> Vec<WatchedManager> {
        self.managers.borrow().clone()
    }

    /// Returns the manager with the newest view, and its position: the leader, if that answers.
    pub fn source(&self) -> Option<(usize, ManagerProgress)> {
        let live = self.managers().into_iter().enumerate().filter(|(_, manager)| manager.is_live);
        let rank = |it: &ManagerProgress| (!it.leader.is_empty(), it.term, it.name == it.leader);
        live.map(|(position, manager)| (position, manager.progress)).max_by_key(|(_, progress)| rank(progress))
    }

    /// Starts to watch the managers, unless that was done before.
    pub fn watch_managers(self: &Rc<Self>) {
        if !self.managers.borrow().is_empty() {
            return;
        }
        for (position, client) in self.writer.with_timeout(CONNECT_TIMEOUT).split().into_iter().enumerate() {
            self.managers.borrow_mut().push(WatchedManager::default());
            tokio::task::spawn_local(self.clone().watch_manager(position, client));
        }
    }

    async fn watch_manager(self: Rc<Self>, position: usize, client: Client) {
        loop {
            let problem = match client.watch_manager().await {
                Ok(mut reports) => loop {
                    match timeout(SILENCE_TIMEOUT, reports.message()).await {
                        Ok(Ok(Some(progress))) => {
                            self.update(position, |manager| {
                                *manager = WatchedManager { progress, is_live: true, problem: None }
                            });
                        }
                        _ => break "the connection was lost".to_owned(),
                    }
                },
                Err(_) if client.has_expired() => "your certificate has expired".to_owned(),
                Err(failure) => failure.message,
            };
            self.update(position, |manager| (manager.is_live, manager.problem) = (false, Some(problem)));
            sleep(RECONNECT_DELAY).await;
        }
    }

    fn update(&self, position: usize, change: impl FnOnce(&mut WatchedManager)) {
        let before = self.source();
        change(&mut self.managers.borrow_mut()[position]);
        let now = self.source();
        if let Some((position, _)) = &now {
            self.reader.prefer(*position);
            self.writer.prefer(*position);
        }
        let leadership =
            |source: &Option<(usize, ManagerProgress)>| source.as_ref().map(|(at, it)| (*at, it.leader.clone()));
        if leadership(&before) != leadership(&now) {
            self.cache.restart_loads();
        }
        if before == now { self.cache.notify() } else { self.cache.outdate() }
    }

    /// Keeps the result of an action for the next page, and returns its number.
    pub fn add_notice(&self, line: String, result: Result<Vec<String>, Failure>) -> u64 {
        let number = self.notice_count.get() + 1;
        self.notice_count.set(number);
        let mut notices = self.notices.borrow_mut();
        notices.push_front(Notice { number, line, result });
        notices.truncate(MAX_NOTICES);
        self.cache.restart_loads();
        number
    }

    pub fn notice(&self, number: &str) -> Option<Notice> {
        self.notices.borrow().iter().find(|notice| number.parse() == Ok(notice.number)).cloned()
    }
}
