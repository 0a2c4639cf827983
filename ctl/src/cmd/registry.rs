//! `registry`: the logins with which nodes pull private images. Managers store them like secrets.

use std::io::{self, IsTerminal};

use docker_credential::DockerCredential;
use goat_core::model::FileKind;
use goat_core::model::file::login_names;
use goat_core::model::image::docker_login_key;
use goat_proto::v1::{FileInfo, RegistryLogin};
use prost::Message;
use serde_json::json;

use super::file;
use crate::cli::RegistryCommand;
use crate::command_context::CommandContext;
use crate::compose::STACK_LABEL;
use crate::exit::{Failure, print_stderr};
use crate::output::{age, rfc3339};

const USER_LABEL: &str = "username";

pub async fn run(context: &CommandContext, command: RegistryCommand) -> Result<(), Failure> {
    match command {
        RegistryCommand::Login { registry, username, stack, .. } => {
            store(context, &registry, RegistryLogin { username, password: read_password()? }, stack).await?;
            file::report(context, &registry, "stored")
        }
        RegistryCommand::Ls => ls(context).await,
        RegistryCommand::Logout { registry, force } => {
            file::rm(context, FileKind::Registry, vec![registry], force).await
        }
    }
}

fn read_password() -> Result<String, Failure> {
    let text = if io::stdin().is_terminal() { String::new() } else { io::read_to_string(io::stdin())? };
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(Failure::usage("the password must come from a pipe or a file")
            .with_hint("as in `goatctl registry login -u USER ghcr.io < token.txt`")),
        password => Ok(password.to_owned()),
    }
}

/// Stores the user's `docker login` for the repository of an image.
pub async fn copy_docker_login(context: &CommandContext, image: &str) -> Result<(), Failure> {
    let [repository, registry] = login_names(image);
    let (username, password) = match docker_credential::get_credential(docker_login_key(&registry)) {
        Ok(DockerCredential::UsernamePassword(username, password)) => (username, password),
        Ok(DockerCredential::IdentityToken(token)) => (String::new(), token),
        // Scripts pass the option for public images, too.
        Err(error) => {
            print_stderr(&format!("note: --with-registry-auth: no `docker login` for {registry}: {error}"));
            return Ok(());
        }
    };
    store(context, &repository, RegistryLogin { username, password }, None).await
}

async fn store(
    context: &CommandContext,
    name: &str,
    login: RegistryLogin,
    stack: Option<String>,
) -> Result<(), Failure> {
    let mut labels = vec![(USER_LABEL.to_owned(), login.username.clone())];
    labels.extend(stack.map(|stack| (STACK_LABEL.to_owned(), stack)));
    file::store(context, FileKind::Registry, name, (login.encode_to_vec(), labels)).await
}

async fn ls(context: &CommandContext) -> Result<(), Failure> {
    let logins = file::list(context, FileKind::Registry).await?;
    let user = |login: &FileInfo| login.labels.get(USER_LABEL).cloned().unwrap_or_default();
    let to_json = |login: &FileInfo| {
        let stored_at = rfc3339(login.created_at_ms);
        json!({ "username": user(login), "name": login.name, "stored_at": stored_at, "stack": login.labels.get(STACK_LABEL) })
    };
    let stack = |login: &FileInfo| login.labels.get(STACK_LABEL).map_or("-", String::as_str).to_owned();
    let row = |login: &FileInfo| vec![login.name.clone(), user(login), age(login.created_at_ms), stack(login)];
    context.out.list(&logins, to_json, &["REGISTRY", "USER", "STORED", "STACK"], row)
}
