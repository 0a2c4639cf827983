//! The options for the secrets and configs of a service, with docker's names and values.

use std::io::{self, Read};

use clap::Args;
use goat_core::model::docker_names::STACK_LABEL;
use goat_core::model::{FileKind, MAX_FILE_BYTES};
use goat_proto::convert::WireEnum;
use goat_proto::v1;

use crate::exit::Failure;

const DEFAULT_MODE: u32 = 0o444;
const SECRETS_DIR: &str = "/run/secrets/";

#[derive(Debug, Clone, Default, PartialEq, Args)]
#[command(next_help_heading = "Secrets and configs")]
pub struct FileFlags {
    /// Give tasks a secret as the file /run/secrets/NAME, or source=NAME,target=PATH,uid=,gid=,mode=; can be repeated. An
    /// update replaces all secrets
    #[arg(long, value_name = "NAME", value_parser = secret)]
    pub secret: Vec<v1::ServiceFile>,
    /// Give tasks a config as the file /NAME, or source=NAME,target=PATH,uid=,gid=,mode=,template; can be repeated. An update
    /// replaces all configs
    #[arg(long, value_name = "NAME", value_parser = config)]
    pub config: Vec<v1::ServiceFile>,
    /// Set a variable to a secret; can be repeated. Docker stores the value on the node's disk, so prefer --secret
    #[arg(long, value_name = "KEY=NAME", value_parser = variable)]
    pub env_secret: Vec<v1::ServiceFile>,
}

impl FileFlags {
    pub fn apply(self, spec: &mut v1::ServiceSpec) {
        let prefix = spec.labels.get(STACK_LABEL).map(|stack| format!("{stack}."));
        // `apply` stores the mounted files of a project as secrets.
        let is_sent = |file: &v1::ServiceFile| {
            file.kind == FileKind::Secret.wire_name()
                && !file.target.starts_with(SECRETS_DIR)
                && prefix.as_ref().is_some_and(|prefix| file.name.starts_with(prefix))
        };
        for given in [self.secret, self.config] {
            if let Some(first) = given.first() {
                let stays = |file: &v1::ServiceFile| is_sent(file) && given.iter().all(|it| it.target != file.target);
                spec.files.retain(|file| file.kind != first.kind || file.is_variable || stays(file));
                spec.files.extend(given);
            }
        }
        spec.files.retain(|file| self.env_secret.iter().all(|given| given.target != file.target));
        spec.files.extend(self.env_secret);
    }
}

/// The options of `service update` that change single secrets and configs.
#[derive(Debug, Clone, Default, PartialEq, Args)]
#[command(next_help_heading = "Changes of lists")]
pub struct FileChanges {
    /// Add a secret; can be repeated
    #[arg(long, value_name = "NAME", value_parser = secret, conflicts_with = "secret")]
    pub secret_add: Vec<v1::ServiceFile>,
    /// Remove a secret from the service; can be repeated
    #[arg(long, value_name = "NAME", conflicts_with = "secret")]
    pub secret_rm: Vec<String>,
    /// Add a config; can be repeated
    #[arg(long, value_name = "NAME", value_parser = config, conflicts_with = "config")]
    pub config_add: Vec<v1::ServiceFile>,
    /// Remove a config from the service; can be repeated
    #[arg(long, value_name = "NAME", conflicts_with = "config")]
    pub config_rm: Vec<String>,
}

impl FileChanges {
    /// Applies the changes. Removes first, so that one can be replaced by another at the same target.
    pub fn apply(&self, spec: &mut v1::ServiceSpec) -> Result<(), Failure> {
        for (kind, removed) in [(FileKind::Secret, &self.secret_rm), (FileKind::Config, &self.config_rm)] {
            for name in removed {
                let before = spec.files.len();
                spec.files.retain(|file| file.kind != kind.wire_name() || file.name != *name);
                if spec.files.len() == before {
                    return Err(Failure::usage(format!("--{kind}-rm: the service has no {kind} named {name}")));
                }
            }
        }
        spec.files.extend(self.secret_add.iter().chain(&self.config_add).cloned());
        Ok(())
    }
}

fn secret(text: &str) -> Result<v1::ServiceFile, String> {
    parse(FileKind::Secret, text)
}

fn variable(text: &str) -> Result<v1::ServiceFile, String> {
    let (key, name) = text.split_once('=').ok_or("expected KEY=NAME, as in DB_PASSWORD=db")?;
    Ok(v1::ServiceFile { target: key.into(), is_variable: true, ..secret(name)? })
}

fn config(text: &str) -> Result<v1::ServiceFile, String> {
    parse(FileKind::Config, text)
}

/// Parses NAME, or source=NAME,target=PATH,uid=UID,gid=GID,mode=MODE. A relative target is below the default directory.
pub fn parse(kind: FileKind, text: &str) -> Result<v1::ServiceFile, String> {
    let mut file = v1::ServiceFile { kind: kind.wire_name().into(), mode: DEFAULT_MODE, ..Default::default() };
    let number = |text: &str| text.parse::<u32>().map_err(|_| format!("{text:?} is not a number"));
    if text.contains('=') {
        for part in text.split(',') {
            let (key, value) = part.split_once('=').unwrap_or((part, ""));
            match key {
                "source" | "src" => file.name = value.into(),
                "target" => file.target = value.into(),
                "template" => file.is_template = value != "false",
                "uid" => file.user_id = number(value)?,
                "gid" => file.group_id = number(value)?,
                "mode" => {
                    file.mode = u32::from_str_radix(value, 8).map_err(|_| "expected a mode as in mode=0400")?;
                }
                _ => return Err(format!("{key:?}: expected source, target, uid, gid, mode or template")),
            }
        }
    } else {
        file.name = text.into();
    }
    if file.name.is_empty() {
        return Err(format!("expected the name of a {kind}, or source=NAME,target=PATH"));
    }
    if file.target.is_empty() {
        file.target.clone_from(&file.name);
    }
    if !file.target.starts_with('/') {
        let dir = match kind {
            FileKind::Secret => SECRETS_DIR,
            _ => "/",
        };
        file.target.insert_str(0, dir);
    }
    Ok(file)
}

/// Reads the content of a secret or config: at most one byte more than the limit.
pub fn read_content(source: impl Read) -> io::Result<Vec<u8>> {
    let mut data = Vec::new();
    source.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut data)?;
    Ok(data)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_have_dockers_default_targets_and_modes() {
        let read = |text| parse(FileKind::Secret, text).map(|file| (file.name, file.target, file.mode));
        assert_eq!(read("db"), Ok(("db".into(), "/run/secrets/db".into(), 0o444)));
        assert_eq!(read("source=db2,target=db,mode=0400"), Ok(("db2".into(), "/run/secrets/db".into(), 0o400)));
        assert_eq!(parse(FileKind::Config, "site.conf").map(|file| file.target), Ok("/site.conf".into()));
        assert_eq!(parse(FileKind::Config, "src=a,target=/etc/a,uid=33").map(|file| file.user_id), Ok(33));
        assert!(read("target=/a").is_err() && read("source=a,mode=9").is_err() && read("source=a,x=1").is_err());
    }

    #[test]
    fn new_secrets_leave_the_files_of_a_project() {
        let file = |text| parse(FileKind::Secret, text).expect("it is valid");
        let [page, settings] = ["source=shop.html,target=/html", "source=shop.conf,target=/conf"].map(file);
        let labels = [(STACK_LABEL.to_owned(), "shop".to_owned())].into();
        let mut spec =
            v1::ServiceSpec { files: vec![page.clone(), settings, file("shop.key")], labels, ..Default::default() };
        let given = file("source=other,target=/conf");
        FileFlags { secret: vec![given.clone()], ..FileFlags::default() }.apply(&mut spec);
        assert_eq!(spec.files, [page, given]);
    }

    #[test]
    fn a_secret_is_replaced_in_one_update() {
        let file = |text| parse(FileKind::Secret, text).expect("it is valid");
        let mut spec = v1::ServiceSpec { files: vec![file("db"), file("key")], ..Default::default() };
        let changes = FileChanges {
            secret_rm: vec!["db".into()],
            secret_add: vec![file("source=db2,target=db")],
            ..FileChanges::default()
        };
        changes.apply(&mut spec).expect("the secret exists");
        assert_eq!(spec.files, [file("key"), file("source=db2,target=db")]);
        assert!(changes.apply(&mut spec).is_err(), "it is gone");
        FileFlags { secret: vec![file("a")], ..FileFlags::default() }.apply(&mut spec);
        assert_eq!(spec.files, [file("a")]);
    }
}
