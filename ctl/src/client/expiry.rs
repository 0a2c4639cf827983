//! Warns before the user's certificate expires. Members renew their certificates automatically; users have to do it
//! themselves.

use goat_system::clock::now_ms;

use crate::exit::{Exit, Failure};
use crate::output::rfc3339;

const DAY_S: u64 = 24 * 3_600;
/// The warning starts this long before the certificate expires.
const WARN_S: u64 = 30 * DAY_S;

/// Returns the warning for the credentials in `file`, valid until `until_s` (Unix seconds); `None` if they are valid
/// for longer.
pub fn warning(until_s: u64, file: &str) -> Option<String> {
    warning_at(now_ms() / 1_000, until_s, file)
}

/// If the credentials have expired (`until_s`, in Unix seconds), adds this to the failure of a request. No manager
/// accepts them, so that the error would otherwise suggest that the managers are unreachable.
pub fn explain_expired(failure: Failure, until_s: u64, file: &str) -> Failure {
    if failure.exit != Exit::Unreachable || until_s > now_ms() / 1_000 {
        return failure;
    }
    let until = rfc3339(until_s.saturating_mul(1_000)).unwrap_or_default();
    let text = format!("the certificate in {file} expired at {until}, so no manager accepts it\n{}", failure.message);
    Failure::failed(text).with_hint(
        "another user can create a new one with `goatctl cluster issue-client NAME -f FILE`, and root on a manager's \
         machine with the additional option `--credentials DATA_DIR/identity.pem`; save it with `goatctl context add`",
    )
}

fn warning_at(now_s: u64, until_s: u64, file: &str) -> Option<String> {
    let left_s = until_s.saturating_sub(now_s);
    if left_s >= WARN_S {
        return None;
    }
    Some(match left_s {
        0 => format!("warning: the certificate in {file} has expired"),
        _ => {
            let days = left_s.div_ceil(DAY_S);
            let days = if days == 1 { "1 day".to_owned() } else { format!("{days} days") };
            format!("warning: the certificate in {file} expires within {days}; renew it with `goatctl context renew`")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_starts_thirty_days_before_the_certificate_expires() {
        let now_s = 1_000 * DAY_S;
        assert_eq!(warning_at(now_s, now_s + WARN_S, "f"), None);
        let soon = warning_at(now_s, now_s + WARN_S - 1, "f").expect("a warning");
        assert!(soon.contains("expires within 30 days") && soon.contains("context renew"), "{soon}");
        assert!(warning_at(now_s, now_s + 5, "f").expect("a warning").contains("within 1 day;"));
        assert!(warning_at(now_s, now_s, "f").expect("a warning").contains("has expired"));
    }

    #[test]
    fn an_expired_certificate_is_reported_as_the_cause() {
        let unreachable = || Failure::new(Exit::Unreachable, "no manager answered within 2.5 s");
        let explained_until = |until_s| explain_expired(unreachable(), until_s, "f");
        assert_eq!(explained_until(u64::MAX), unreachable());
        let text = explained_until(1_700_000_000).to_string();
        for part in [
            "the certificate in f expired at 2023-11-14T22:13:20Z",
            "no manager answered",
            "issue-client",
            "identity.pem",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        let refused = Failure::failed("no service web");
        assert_eq!(explain_expired(refused.clone(), 1, "f"), refused);
    }
}
