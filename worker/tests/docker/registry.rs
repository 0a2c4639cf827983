//! A registry for one test, on a free port of its daemon's loopback interface and with its own storage directory.

use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};

use bollard::auth::DockerCredentials;

use crate::daemon::Daemon;

/// The permission to pull images.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Everybody,
    /// Pulls need a password, and none exists.
    Nobody,
    /// Pulls need [`USER`] and [`PASSWORD`].
    User,
}

pub const USER: &str = "alice";
/// Its form in base64 differs between the standard alphabet and that of URLs.
pub const PASSWORD: &str = "Why???not~~~this>>>one";
/// The password in the form of an htpasswd file.
const PASSWORD_HASH: &str = "$2b$04$N3WUWRimTEkUj4qcicCUHeoBUBQOLaGrK72PMnoKupmC7YnYRuGii";

pub struct Registry {
    _dir: tempfile::TempDir,
    address: String,
    access: Access,
    child: Child,
}

impl Registry {
    pub fn start(daemon: &Daemon, access: Access) -> Self {
        let dir = tempfile::Builder::new().prefix("goat-registry-").tempdir().expect("a directory");
        let path = |name: &str| dir.path().join(name).display().to_string();
        let mut config = format!(
            "version: 0.1\nlog: {{level: info, formatter: text}}\nstorage: {{filesystem: {{rootdirectory: {}}}}}\n\
             http: {{addr: \"127.0.0.1:0\"}}\n",
            path("storage")
        );
        if access == Access::User {
            std::fs::write(path("htpasswd"), format!("{USER}:{PASSWORD_HASH}\n")).expect("written");
        }
        if access != Access::Everybody {
            config.push_str(&format!("auth: {{htpasswd: {{realm: test, path: {}}}}}\n", path("htpasswd")));
        }
        std::fs::write(path("config.yml"), config).expect("written");
        let mut child = daemon
            .inside("docker-registry")
            .args(["serve", &path("config.yml")])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("docker-registry can be started");
        let mut lines = BufReader::new(child.stderr.take().expect("stderr is piped")).lines();
        let listening = lines.find_map(|line| line.ok()?.split_once("listening on ").map(|(_, rest)| rest.to_owned()));
        let listening = listening.expect("the registry logs its address");
        let address = listening.split(['"', ' ', ',']).next().expect("an address").to_owned();
        // The rest of the log must be read, or the registry would block.
        std::thread::spawn(move || lines.for_each(drop));
        Self { _dir: dir, address, access, child }
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    /// The credentials for pushes.
    pub fn credentials(&self) -> Option<DockerCredentials> {
        let credentials = || DockerCredentials {
            username: Some(USER.into()),
            password: Some(PASSWORD.into()),
            ..DockerCredentials::default()
        };
        (self.access == Access::User).then(credentials)
    }

    /// The reference of an image in this registry.
    pub fn image(&self, name_and_tag: &str) -> String {
        format!("{}/{name_and_tag}", self.address)
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
