//! Credentials for image registries, from the Docker configuration that `docker login` writes on this node. The daemon
//! itself does not read it. It is read again for each pull, so that a login takes effect at once.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bollard::auth::DockerCredentials;
use docker_credential::{CredentialRetrievalError, DockerCredential, get_credential_from_reader};
use goat_core::model::FailureReason;
use goat_core::model::image::{ImageReference, docker_login_key};

use crate::runtime::Error;

/// A credential helper may have to ask a service of a cloud provider.
const HELPER_TIMEOUT: Duration = Duration::from_secs(60);

/// The file with the credentials. `None` uses none.
#[derive(Debug, Clone, Default)]
pub(crate) struct RegistryCredentials(pub(crate) Option<PathBuf>);

impl RegistryCredentials {
    /// Returns the credentials for the registry of an image; `None` if there are none.
    ///
    /// # Errors
    /// If the file is invalid or a credential helper fails. The error names the file.
    pub(crate) async fn for_image(&self, image: &str) -> Result<Option<DockerCredentials>, Error> {
        let Some(path) = self.0.clone() else { return Ok(None) };
        let registry = docker_login_key(ImageReference::split(image).registry()).to_owned();
        let failed = {
            let (path, registry) = (path.display().to_string(), registry.clone());
            move |problem: String| {
                let problem = format!("no credentials for {registry} from {path}: {problem}");
                Error::failed(FailureReason::PullDenied, problem)
            }
        };
        let found = tokio::task::spawn_blocking(move || read(&path, &registry));
        match tokio::time::timeout(HELPER_TIMEOUT, found).await {
            Ok(Ok(found)) => found.map_err(failed),
            Ok(Err(panic)) => Err(failed(panic.to_string())),
            Err(_) => Err(failed(format!("the credential helper did not end within {} s", HELPER_TIMEOUT.as_secs()))),
        }
    }
}

/// Blocks; a credential helper is a program.
fn read(path: &Path, registry: &str) -> Result<Option<DockerCredentials>, String> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error.to_string()),
    };
    let credentials = DockerCredentials { serveraddress: Some(registry.to_owned()), ..DockerCredentials::default() };
    match get_credential_from_reader(file, registry) {
        Ok(DockerCredential::IdentityToken(token)) => {
            Ok(Some(DockerCredentials { identitytoken: Some(token), ..credentials }))
        }
        Ok(DockerCredential::UsernamePassword(username, password)) => {
            Ok(Some(DockerCredentials { username: Some(username), password: Some(password), ..credentials }))
        }
        Err(CredentialRetrievalError::NoCredentialConfigured) => Ok(None),
        // Helpers report a registry without credentials as a failure.
        Err(CredentialRetrievalError::HelperFailure { stdout, .. }) if stdout.contains("credentials not found") => {
            Ok(None)
        }
        Err(CredentialRetrievalError::HelperFailure { helper, stderr, .. }) => {
            Err(format!("the credential helper {helper} failed: {}", stderr.trim()))
        }
        Err(error) => Err(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn credentials_are_found_by_the_registry_of_an_image() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("config.json");
        let credentials = RegistryCredentials(Some(path.clone()));
        let user_for = async |image: &str| {
            credentials.for_image(image).await.map(|found| found.and_then(|found| found.username).unwrap_or_default())
        };
        assert_eq!(user_for("r.example/a:1").await, Ok(String::new()), "the file does not exist");
        // "hub:secret" and "own:secret".
        let config = r#"{"auths": {"https://index.docker.io/v1/": {"auth": "aHViOnNlY3JldA=="},
            "r.example:5000": {"auth": "b3duOnNlY3JldA=="}}}"#;
        std::fs::write(&path, config).expect("written");
        assert_eq!(user_for("alpine:3").await, Ok("hub".into()));
        assert_eq!(user_for("r.example:5000/a/b@sha256:00").await, Ok("own".into()));
        assert_eq!(user_for("r.example/a").await, Ok(String::new()));
        std::fs::write(&path, "{").expect("written");
        let problem = user_for("alpine:3").await.expect_err("the file is invalid").to_string();
        assert!(problem.contains("config.json") && problem.contains("index.docker.io"), "{problem}");
    }
}
