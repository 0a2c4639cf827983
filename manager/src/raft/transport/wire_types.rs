//! The reply to an append and the request for a vote, in the form that managers of all releases read. openraft's own types
//! for them change with its version.

use bytes::Bytes;
use goat_proto::v1::RaftMessage;
use goat_raft_store::TypeConfig;
use openraft::alias::{LogIdOf, VoteOf};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, ConflictHint, VoteRequest};
use serde::{Deserialize, Serialize};
use tonic::Status;

use super::message_codec;

type Vote = VoteOf<TypeConfig>;
type LogId = LogIdOf<TypeConfig>;

/// The payload of the reply to an append.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum AppendReply {
    Success,
    Conflict,
    HigherVote(Vote),
}

impl AppendReply {
    /// Returns the payload, and the value of [`RaftMessage::conflict_hint`].
    pub(crate) fn encode(result: AppendResult<TypeConfig>) -> (Self, Bytes) {
        match result {
            Ok(_) => (Self::Success, Bytes::new()),
            Err(AppendError::HigherVote(vote)) => (Self::HigherVote(vote), Bytes::new()),
            Err(AppendError::Conflict { log_id: _, hint }) => {
                let hint = hint.and_then(|hint| message_codec::encode(&hint.log_ids).ok());
                (Self::Conflict, hint.unwrap_or_default().into())
            }
        }
    }

    /// Reads the reply to `request`.
    pub(crate) fn decode(
        reply: &RaftMessage,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResult<TypeConfig>, Status> {
        Ok(match message_codec::decode(&reply.payload)? {
            Self::Success => Ok(request.last_log_id()),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
            Self::Conflict => {
                let impossible = || Status::invalid_argument("raft message: a conflict before the first entry");
                let log_id = request.prev_log_id.ok_or_else(impossible)?;
                let hint = (!reply.conflict_hint.is_empty()).then(|| message_codec::decode(&reply.conflict_hint));
                Err(AppendError::Conflict { log_id, hint: hint.transpose()?.map(ConflictHint::new) })
            }
        })
    }
}

/// A request for a vote or a pre-vote.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Candidacy {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// Whether a leader has asked the candidate to succeed it.
    leadership_transfer: bool,
    /// That leader. Managers of formats 1 and 12 do not name it.
    #[serde(default)]
    leadership_transfer_from: Option<Vote>,
}

impl Candidacy {
    pub(crate) const fn new(request: &VoteRequest<TypeConfig>) -> Self {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = *request;
        Self { vote, last_log_id, leadership_transfer: leadership_transfer_from.is_some(), leadership_transfer_from }
    }

    /// `followed`: the receiver's vote. A transfer that names no leader counts as that leader's.
    pub(crate) fn into_request(self, followed: Vote) -> VoteRequest<TypeConfig> {
        let Self { vote, last_log_id, leadership_transfer, leadership_transfer_from } = self;
        let leadership_transfer_from = leadership_transfer_from.or(leadership_transfer.then_some(followed));
        VoteRequest { vote, last_log_id, leadership_transfer_from }
    }
}

#[cfg(test)]
mod tests {
    use openraft::testing::log_id;
    use serde_json::{Value, json};

    use super::*;

    fn id(index: u64) -> LogId {
        log_id::<TypeConfig>(1, 1, index)
    }

    fn append_after(prev_log_id: Option<LogId>) -> AppendEntriesRequest<TypeConfig> {
        AppendEntriesRequest { vote: Vote::new_committed(1, 1), prev_log_id, entries: Vec::new(), leader_commit: None }
    }

    fn encoded(value: &impl Serialize) -> Bytes {
        message_codec::encode(value).expect("it can be encoded").into()
    }

    /// The value as another release sees it.
    fn on_the_wire(value: &impl Serialize) -> Value {
        message_codec::decode(&encoded(value)).expect("it is MessagePack")
    }

    #[test]
    fn replies_to_appends_keep_their_released_payload_and_their_meaning() {
        let conflict = |hint| Err(AppendError::Conflict { log_id: id(9), hint });
        let higher = Vote::new(2, 3);
        for (result, released) in [
            (Ok(Some(id(9))), json!("Success")),
            (conflict(None), json!("Conflict")),
            (conflict(Some(ConflictHint::new(Vec::new()))), json!("Conflict")),
            (conflict(Some(ConflictHint::new(vec![id(3), id(7)]))), json!("Conflict")),
            (Err(AppendError::HigherVote(higher)), json!({ "HigherVote": higher })),
        ] {
            let (payload, conflict_hint) = AppendReply::encode(result.clone());
            assert_eq!(on_the_wire(&payload), released);
            let reply = RaftMessage { payload: encoded(&released), conflict_hint, ..RaftMessage::default() };
            assert_eq!(AppendReply::decode(&reply, &append_after(Some(id(9)))).expect("it is valid"), result);
        }
    }

    #[test]
    fn a_conflict_before_the_first_entry_is_refused() {
        let reply = RaftMessage { payload: encoded(&AppendReply::Conflict), ..RaftMessage::default() };
        let status = AppendReply::decode(&reply, &append_after(None)).expect_err("it is impossible");
        assert!(status.message().contains("before the first entry"), "{status}");
    }

    #[test]
    fn a_transfer_is_understood_by_and_from_released_managers() {
        let followed = Vote::new_committed(4, 1);
        let ordinary = VoteRequest::new(Vote::new(5, 2), Some(id(9)));
        for leader in [None, Some(followed)] {
            let request = VoteRequest { leadership_transfer_from: leader, ..ordinary };
            assert_eq!(on_the_wire(&Candidacy::new(&request))["leadership_transfer"], leader.is_some());
            let released =
                json!({ "vote": request.vote, "last_log_id": id(9), "leadership_transfer": leader.is_some() });
            let received: Candidacy = message_codec::decode(&encoded(&released)).expect("it is valid");
            assert_eq!(received.into_request(followed), request);
        }
    }

    #[test]
    fn the_transfer_of_an_earlier_leader_is_not_credited_to_the_current_one() {
        let leadership_transfer_from = Some(Vote::new_committed(3, 3));
        let request = VoteRequest { vote: Vote::new(5, 2), last_log_id: None, leadership_transfer_from };
        assert_eq!(Candidacy::new(&request).into_request(Vote::new_committed(4, 1)), request);
    }
}
