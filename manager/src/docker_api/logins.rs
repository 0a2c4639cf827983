//! Logins of registries: the header `X-Registry-Auth`, and `/auth`, with which `docker login` checks one before the client stores it.

use goat_proto::v1::control_server::Control as _;
use goat_proto::v1::{self, RegistryLogin};
use serde_json::json;
use tonic::Status;

use super::json;
use super::request::Call;
use super::response::{self, Reply};

#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct Login {
    username: String,
    password: String,
    identitytoken: String,
    serveraddress: String,
}

impl Login {
    fn parse(bytes: &[u8], expected: &str) -> Result<Self, Status> {
        // The parser's error might repeat the password.
        let parsed = json::parse::<Option<Self>>(bytes).map_err(|_| Status::invalid_argument(expected))?;
        Ok(parsed.0.unwrap_or_default())
    }

    fn credentials(self) -> Option<RegistryLogin> {
        match self {
            Self { identitytoken, .. } if !identitytoken.is_empty() => {
                Some(RegistryLogin { username: String::new(), password: identitytoken })
            }
            Self { username, password, .. } => (!password.is_empty()).then_some(RegistryLogin { username, password }),
        }
    }
}

pub(super) fn from_header(call: &Call) -> Result<Option<RegistryLogin>, Status> {
    let Some(header) = call.headers.get("x-registry-auth").filter(|header| !header.is_empty()) else { return Ok(None) };
    let text = header.to_str().unwrap_or_default().trim_end_matches('=').replace('+', "-").replace('/', "_");
    let bytes = data_encoding::BASE64URL_NOPAD.decode(text.as_bytes()).unwrap_or_default();
    Ok(Login::parse(&bytes, "X-Registry-Auth: expected a login as JSON in base64")?.credentials())
}

/// Returns no identity token, so that the client stores the password.
pub(super) async fn check(call: Call) -> Reply {
    let login = Login::parse(&call.body, "expected a login as JSON, with username, password and serveraddress")?;
    let request = v1::CheckLoginRequest { registry: login.serveraddress.clone(), login: login.credentials() };
    let reply = call.rpc(request, |request| call.backend.control.check_login(request)).await?;
    match reply {
        v1::CheckLoginReply { problem, is_denied: true } => Err(Status::unauthenticated(problem)),
        v1::CheckLoginReply { problem, .. } if !problem.is_empty() => Err(Status::internal(problem)),
        _ => response::ok(&json!({ "Status": "Login Succeeded", "IdentityToken": "" })),
    }
}
