//! The file with the certificate and the key of a client.

use std::path::Path;

use goat_tls::Credentials;

use crate::exit::Failure;

/// Reads a credentials file.
pub fn load_credentials(path: &Path) -> Result<Credentials, Failure> {
    match Credentials::load(path) {
        Ok(Some(credentials)) => Ok(credentials),
        Ok(None) => Err(Failure::usage(format!("the credentials file {} does not exist", path.display())).with_hint(
            "`goat-manager init` creates credentials for the first user, `goatctl cluster issue-client` for others",
        )),
        Err(error) => Err(Failure::usage(error.to_string())),
    }
}
