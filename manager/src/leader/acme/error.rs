//! The failures of an order, as texts with their remedies.

use goat_system::error_chain::error_chain;
use instant_acme::Problem;
use tonic::Status;

/// The beginning of the authority's own text that is kept, so that the remedy fits.
const MAX_DETAIL_CHARS: usize = 400;

#[derive(Debug)]
pub(super) enum Error {
    /// Another leader or a user has changed the row.
    Stale,
    /// The authority or the cluster has not answered. The order may still succeed.
    Unanswered(String),
    Refused {
        text: String,
        is_rate_limit: bool,
        is_order_void: bool,
    },
}

impl Error {
    /// The order cannot succeed any more.
    pub const fn void(text: String) -> Self {
        Self::Refused { text, is_rate_limit: false, is_order_void: true }
    }

    /// Makes a refusal void the order, unless it is about the rate of requests.
    pub fn voiding(self) -> Self {
        match self {
            Self::Refused { text, is_rate_limit: false, .. } => Self::void(text),
            other => other,
        }
    }
}

fn kind_of(problem: &Problem) -> &str {
    problem.r#type.as_deref().and_then(|urn| urn.rsplit(':').next()).unwrap_or("error")
}

/// After the other problems, the same request may soon succeed.
fn is_refusal(problem: &Problem) -> bool {
    problem.status < Some(500) && !["badNonce", "accountDoesNotExist"].contains(&kind_of(problem))
}

pub(super) fn describe(problem: &Problem) -> String {
    let remedy = match kind_of(problem) {
        "dns" => "create DNS records that lead this host to the nodes",
        "connection" | "unauthorized" | "incorrectResponse" | "tls" => {
            "all A and AAAA records of this host must lead to nodes, and port 80 must be open there"
        }
        "caa" => "allow this authority in the CAA records of the domain",
        "rateLimited" => "wait for the next attempt, or upload a certificate",
        "rejectedIdentifier" | "unsupportedIdentifier" => "upload a certificate, or write the route with http://",
        "invalidContact" | "unsupportedContact" => "correct `goatctl cluster settings --acme-email`",
        _ => "check `goatctl cluster settings --acme-directory`, or upload a certificate",
    };
    let detail = problem.detail.as_deref().unwrap_or_default().replace(char::is_control, " ");
    format!("the authority has refused ({:.40}): {detail:.MAX_DETAIL_CHARS$}; {remedy}", kind_of(problem))
}

impl From<instant_acme::Error> for Error {
    fn from(error: instant_acme::Error) -> Self {
        match &error {
            instant_acme::Error::Api(problem) if is_refusal(problem) => {
                let is_rate_limit = kind_of(problem) == "rateLimited";
                Self::Refused { text: describe(problem), is_rate_limit, is_order_void: false }
            }
            _ => Self::Unanswered(format!(
                "no valid answer from the authority: {:.MAX_DETAIL_CHARS$}; the managers must reach it and trust its \
                 certificate: check `goatctl cluster settings --acme-directory` and `--acme-ca`",
                error_chain(&error)
            )),
        }
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Self::Unanswered(status.message().to_owned())
    }
}

impl From<goat_tls::Error> for Error {
    fn from(error: goat_tls::Error) -> Self {
        Self::void(format!("{error}; check `goatctl cluster settings --acme-directory`"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(kind: &str, status: u16) -> Error {
        let r#type = Some(format!("urn:ietf:params:acme:error:{kind}"));
        let detail = Some("x\n".repeat(5_000));
        instant_acme::Error::Api(Problem { r#type, detail, status: Some(status), subproblems: Vec::new() }).into()
    }

    #[test]
    fn an_overloaded_or_limiting_authority_voids_no_order() {
        assert!(matches!(error("serverInternal", 500).voiding(), Error::Unanswered(_)));
        assert!(matches!(error("badNonce", 400).voiding(), Error::Unanswered(_)));
        assert!(matches!(error("malformed", 404).voiding(), Error::Refused { is_order_void: true, .. }));
        let Error::Refused { text, is_rate_limit: true, is_order_void: false } = error("rateLimited", 429).voiding()
        else {
            panic!("a rate limit keeps the order");
        };
        assert!(text.len() < 600 && !text.contains('\n') && text.ends_with("upload a certificate"), "{text}");
    }
}
