//! Decides which requests come from the user's browser. Other users and other sites can reach a port on loopback, too.
//!
//! | check | stops |
//! | --- | --- |
//! | a token that works once, and becomes a cookie | other users of the machine, and the browser's history |
//! | a secret path, to which the cookie is limited | other servers on loopback, since browsers send cookies to all ports |
//! | `Host` | a site whose name resolves to loopback |
//! | `Origin` | forms and scripts of other sites |

use std::cell::RefCell;
use std::net::SocketAddr;

use goat_tls::token::is_same_secret;
use http::HeaderMap;
use http::header::{COOKIE, HOST, ORIGIN};
use serde_json::json;

use crate::exit::Failure;
use crate::output::{Output, json_text};

const COOKIE_NAME: &str = "goat-session";

#[derive(Debug)]
pub struct Session {
    address: SocketAddr,
    token: RefCell<String>,
    cookie: String,
    /// As in `/0f3a.../`.
    root: String,
    out: Output,
}

fn new_secret() -> String {
    data_encoding::HEXLOWER.encode(&rand::random::<[u8; 16]>())
}

impl Session {
    pub fn new(address: SocketAddr, out: Output) -> Self {
        Self { address, token: new_secret().into(), cookie: new_secret(), root: format!("/{:.12}/", new_secret()), out }
    }

    pub fn root(&self) -> &str {
        &self.root
    }

    pub fn link(&self) -> String {
        format!("http://{}/?token={}", self.address, self.token.borrow())
    }

    pub fn print_link(&self) -> Result<(), Failure> {
        self.out.line(if self.out.is_json() { json_text(&json!({ "url": self.link() }))? } else { self.link() })
    }

    /// Returns the value of `Set-Cookie` if the token is the present one, and replaces that.
    pub fn redeem(&self, token: &str) -> Option<String> {
        is_same_secret(&self.token.borrow(), token).then_some(())?;
        self.token.replace(new_secret());
        // The dashboard goes on if nobody reads its output.
        let _ = self.print_link();
        Some(format!("{COOKIE_NAME}={}; Path={}; HttpOnly; SameSite=Lax", self.cookie, self.root))
    }

    pub fn has_cookie(&self, headers: &HeaderMap) -> bool {
        let cookies =
            headers.get_all(COOKIE).iter().filter_map(|line| line.to_str().ok()).flat_map(|line| line.split(';'));
        let mut pairs = cookies.filter_map(|cookie| cookie.trim().split_once('='));
        pairs.any(|(name, value)| name == COOKIE_NAME && is_same_secret(&self.cookie, value))
    }
}

/// Whether the request names loopback, and no other site has caused it. Any port is accepted, as that of a tunnel through SSH.
pub fn is_local(headers: &HeaderMap, is_change: bool) -> bool {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let name = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()).map_or(host, |(name, _)| name);
    let is_own = headers.get(ORIGIN).map_or(!is_change, |origin| *origin == format!("http://{host}"));
    ["127.0.0.1", "localhost"].contains(&name) && is_own
}
