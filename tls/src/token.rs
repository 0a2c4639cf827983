//! Join tokens: `goat1-ROLE-DIGEST-SECRET`. The digest identifies the cluster's authority, so that a joining member
//! sends the secret only to that cluster. The secret authorizes the member to join.

use std::fmt;
use std::io::{self, Read as _};
use std::path::Path;
use std::str::FromStr;

use ring::digest::{SHA256, digest};

use crate::Error;
use crate::authority::{fingerprint, random};
use crate::subject::Role;

const MAX_FILE_BYTES: u64 = 4 << 10;
const PREFIX: &str = "goat1";
/// Length of a SHA-256 digest in base 32.
const DIGEST_DIGITS: usize = 52;
/// Length of 128 bits in base 32.
const SECRET_DIGITS: usize = 26;

/// A token to join as a manager or a worker.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    pub role: Role,
    /// The digest of the authority's certificate.
    pub authority: String,
    secret: String,
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken")
            .field("role", &self.role)
            .field("authority", &self.authority)
            .finish_non_exhaustive()
    }
}

impl JoinToken {
    pub const fn new(role: Role, authority: String, secret: String) -> Self {
        Self { role, authority, secret }
    }

    /// Returns the complete token, including the secret.
    pub fn expose(&self) -> String {
        format!("{PREFIX}-{}-{}-{}", self.role, self.authority, self.secret)
    }

    /// The secret, which the managers compare.
    pub fn secret(&self) -> &str {
        &self.secret
    }
}

/// Reads a token from the first line of a file; `-` is standard input.
pub fn read_file(path: &Path) -> Result<JoinToken, Error> {
    let file = |source| Error::File { path: path.to_owned(), source };
    let input: Box<dyn io::Read> = if path.as_os_str() == "-" {
        Box::new(io::stdin())
    } else {
        Box::new(std::fs::File::open(path).map_err(file)?)
    };
    let text = io::read_to_string(input.take(MAX_FILE_BYTES)).map_err(file)?;
    text.lines().next().unwrap_or_default().parse()
}

/// Creates a new secret for tokens.
pub fn new_secret() -> Result<String, Error> {
    Ok(fingerprint(&random::<16>()?))
}

/// Whether two secrets are equal. The time of the comparison does not reveal where they differ.
pub fn is_same_secret(one: &str, other: &str) -> bool {
    digest(&SHA256, one.as_bytes()).as_ref() == digest(&SHA256, other.as_bytes()).as_ref()
}

impl FromStr for JoinToken {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let wrong = |problem: String| Error::malformed("the join token", problem + REMEDY);
        let parts: Vec<&str> = text.trim().split('-').collect();
        let [prefix, role, authority, secret] = parts[..] else {
            return Err(wrong(format!("it has {} parts instead of 4", parts.len())));
        };
        if prefix != PREFIX {
            return Err(wrong(format!("it does not start with {PREFIX}")));
        }
        let role = match role.parse()? {
            Role::Client => return Err(wrong("clients cannot join".into())),
            role => role,
        };
        for (what, part, digits) in [("digest", authority, DIGEST_DIGITS), ("secret", secret, SECRET_DIGITS)] {
            let is_digit = |byte: u8| byte.is_ascii_lowercase() || (b'2'..=b'7').contains(&byte);
            if part.len() != digits || !part.bytes().all(is_digit) {
                let problem = if part.len() < digits { "is truncated" } else { "is malformed" };
                return Err(wrong(format!("its {what} {problem}")));
            }
        }
        Ok(Self { role, authority: authority.into(), secret: secret.into() })
    }
}

const REMEDY: &str = "; copy the whole line that `goatctl cluster join-token` prints";

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> JoinToken {
        JoinToken::new(Role::Worker, fingerprint(&[7; 32]), new_secret().expect("random"))
    }

    #[test]
    fn a_token_can_be_parsed_from_its_text() {
        let token = token();
        assert_eq!(token.expose().parse::<JoinToken>().expect("the text is valid"), token);
        assert_eq!(
            format!(" {}\n", token.expose()).parse::<JoinToken>().expect("surrounding whitespace is ignored"),
            token
        );
    }

    #[test]
    fn every_truncated_token_is_refused() {
        let text = token().expose();
        for end in 0..text.len() {
            let error = text[..end].parse::<JoinToken>().expect_err("the token is truncated").to_string();
            assert!(!error.contains(&text[text.len() - SECRET_DIGITS..]), "{error}");
        }
    }

    #[test]
    fn a_token_for_a_client_or_with_invalid_digits_is_refused() {
        let text = token().expose();
        assert!(text.replace("worker", "client").parse::<JoinToken>().is_err());
        assert!(text.replace("worker", "king").parse::<JoinToken>().is_err());
        assert!(text.to_ascii_uppercase().parse::<JoinToken>().is_err());
        assert!(format!("{text}a").parse::<JoinToken>().is_err());
    }

    #[test]
    fn the_debug_output_does_not_contain_the_secret() {
        let token = token();
        assert!(!format!("{token:?}").contains(token.secret()));
    }
}
