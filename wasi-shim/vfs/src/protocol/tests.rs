use naru_data_client::databases::{Page, Version};

use super::*;
use crate::{Unlimited, changes::CountedPage};

use Access::{PipelinedWrite, Read, Write};

/// A protocol with a clock. Each method gives it one input, and describes the effects.
struct Fixture {
    protocol: Protocol,
    now: Instant,
    /// The `Begin` in flight without a lock, and that with one.
    begins: [Option<BeginRequest>; 2],
}

fn head(number: u64) -> Head {
    Head {
        version: Version { number, commit: Id([number as u8; 16]) },
        page_count: 9,
        lineage: Id::default(),
    }
}

fn down() -> Error {
    Error::Unavailable("down".into())
}

fn reason(failure: &TransactionError) -> &'static str {
    match failure {
        TransactionError::Busy => "busy",
        TransactionError::Refused => "refused",
        TransactionError::Store(Error::OutcomeUnknown) => "unknown",
        TransactionError::Store(_) => "failed",
    }
}

impl Fixture {
    fn new() -> Self {
        let now = Instant::now();
        Self { protocol: Protocol::new(Id::default(), now), now, begins: [None; 2] }
    }

    /// The commit of writer 1 on version 1 is in flight, and writer 2 has the turn.
    fn pipelined() -> Self {
        let mut fixture = Self::new();
        assert_eq!(fixture.arrive(1, PipelinedWrite), "lock only");
        assert_eq!(fixture.locked(Ok(head(1))), "grant 1 at 1+0 unsettled");
        assert_eq!(fixture.arrive(2, PipelinedWrite), "");
        assert_eq!(fixture.submit(1, &[1, 2]), "grant 2 at 1+1 unsettled, commit [1, 2] on 1 keeping");
        fixture
    }

    fn arrive(&mut self, ticket: Ticket, access: Access) -> String {
        self.protocol.arrive(ticket, access, self.now + Duration::from_secs(5), self.now);
        self.effects()
    }

    fn submit(&mut self, ticket: Ticket, numbers: &[u32]) -> String {
        let page = |&number: &u32| {
            (number, CountedPage::new(&Unlimited, Page { number, data: Vec::new().into() }).unwrap())
        };
        self.protocol.submit(ticket, Changes { pages: numbers.iter().map(page).collect(), page_count: 9 });
        self.effects()
    }

    fn fetched(&mut self, result: Result<Head, Error>) -> String {
        self.began(0, result)
    }

    fn locked(&mut self, result: Result<Head, Error>) -> String {
        self.began(1, result)
    }

    fn began(&mut self, index: usize, result: Result<Head, Error>) -> String {
        let request = self.begins[index].take().unwrap();
        self.protocol.began(
            request,
            result.map(|head| BeginResponse { head, changed: Some(Vec::new()), pages: Vec::new() }),
            self.now,
        );
        self.effects()
    }

    fn committed(&mut self, result: Result<(u64, bool), Error>) -> String {
        self.protocol.committed(result.map(|(number, is_contended)| (head(number), is_contended)), self.now);
        self.effects()
    }

    fn wait(&mut self, milliseconds: u64) -> String {
        self.now += Duration::from_millis(milliseconds);
        self.protocol.ticked();
        self.effects()
    }

    fn effects(&mut self) -> String {
        let effects = self.protocol.step(self.now);
        effects.into_iter().filter_map(|effect| self.describe(effect)).collect::<Vec<_>>().join(", ")
    }

    fn describe(&mut self, effect: Effect) -> Option<String> {
        Some(match effect {
            Effect::Advance(position, None) => format!("forget all in epoch {}", position.epoch),
            Effect::Advance(..) | Effect::Keep(..) | Effect::Fill(..) | Effect::Tick => return None,
            Effect::Begin(request) => {
                let index = usize::from(request.lock.is_some());
                assert!(self.begins[index].replace(request).is_none());
                if request.confirms { ["fetch", "lock"][index] } else { "lock only" }.into()
            }
            Effect::Commit(CommitRequest { parent, changes, keeps_lock, .. }) => {
                let (pages, lock) = (changes.pages.keys(), if keeps_lock { "keeping" } else { "releasing" });
                format!("commit {pages:?} on {} {lock}", parent.number)
            }
            Effect::Unlock(_) => "unlock".into(),
            Effect::Grant(ticket, Ok(Snapshot { position, unconfirmed, is_settled })) => {
                let state = if is_settled { "" } else { " unsettled" };
                format!("grant {ticket} at {}+{}{state}", position.head.version.number, unconfirmed.len())
            }
            Effect::Settle(ticket, Ok(())) => format!("done {ticket}"),
            Effect::Grant(ticket, Err(failure)) | Effect::Settle(ticket, Err(failure)) => {
                format!("{} {ticket}", reason(&failure))
            }
        })
    }
}

#[test]
fn readers_share_only_a_request_that_was_sent_after_they_came() {
    let mut client = Fixture::new();
    assert_eq!([1, 2, 3].map(|ticket| client.arrive(ticket, Read)), ["fetch", "", ""]);
    assert_eq!(client.fetched(Ok(head(1))), "grant 1 at 1+0, fetch");
    assert_eq!(client.fetched(Ok(head(2))), "grant 2 at 2+0, grant 3 at 2+0");

    assert_eq!([4, 5].map(|ticket| client.arrive(ticket, Read)), ["fetch", ""]);
    client.wait(4000);
    client.arrive(6, Read);
    assert_eq!(client.fetched(Err(down())), "failed 4, failed 5, fetch");
}

#[test]
fn a_single_writer_takes_two_requests() {
    let mut client = Fixture::new();
    client.arrive(1, PipelinedWrite);
    assert_eq!(client.locked(Err(Error::Conflict(String::new()))), "lock only");
    assert_eq!(client.locked(Ok(head(1))), "grant 1 at 1+0 unsettled");
    assert_eq!(client.submit(1, &[1]), "commit [1] on 1 releasing");
    assert_eq!(client.committed(Ok((2, false))), "done 1");
}

#[test]
fn a_lock_alone_proves_nothing_to_readers_transactions_or_a_writer_without_changes() {
    let mut client = Fixture::new();
    assert_eq!(client.arrive(1, Read), "fetch");
    assert_eq!(client.arrive(2, PipelinedWrite), "lock only");
    client.arrive(3, Write);
    assert_eq!(client.locked(Ok(head(1))), "grant 2 at 1+0 unsettled");
    assert_eq!(client.submit(2, &[]), "lock");
    assert_eq!(client.locked(Ok(head(2))), "grant 1 at 2+0, refused 2, grant 3 at 2+0");
}

#[test]
fn transactions_that_finish_during_a_commit_are_merged_and_hidden_from_readers() {
    let mut client = Fixture::pipelined();
    assert_eq!(client.submit(2, &[1, 3]), "");
    assert_eq!(client.arrive(3, PipelinedWrite), "grant 3 at 1+2 unsettled");
    assert_eq!(client.submit(3, &[1, 4]), "");
    client.arrive(4, Read);
    assert_eq!(client.fetched(Ok(head(1))), "grant 4 at 1+0");
    client.arrive(5, Read);
    assert_eq!(client.committed(Ok((2, false))), "done 1, commit [1, 3, 4] on 2 keeping");
    // The response was overtaken by that of the commit.
    assert_eq!(client.fetched(Ok(head(1))), "grant 5 at 2+0");
    assert_eq!(client.committed(Ok((3, false))), "done 2, done 3, unlock");
}

#[test]
fn all_that_has_built_on_a_failed_commit_fails_and_only_its_own_outcome_is_unknown() {
    for (error, expected) in [
        (Error::Conflict(String::new()), "refused 1, refused 2, unlock"),
        (Error::QuotaExceeded(String::new()), "failed 1, refused 2, unlock"),
        (Error::OutcomeUnknown, "unknown 1, failed 2, unlock"),
    ] {
        let mut client = Fixture::pipelined();
        client.submit(2, &[1]);
        client.arrive(3, PipelinedWrite);
        assert_eq!(client.committed(Err(error)), expected);
        assert_eq!(client.submit(3, &[1]), "refused 3");
    }
    let mut client = Fixture::pipelined();
    client.submit(2, &[1]);
    client.arrive(3, PipelinedWrite);
    client.submit(3, &[1]);
    client.committed(Ok((2, false)));
    assert_eq!(client.committed(Err(Error::OutcomeUnknown)), "unknown 2, unknown 3, unlock");
}

#[test]
fn a_writer_without_changes_is_confirmed_only_if_its_snapshot_was_the_head() {
    for (latest, expected) in [(2, "done 3, unlock"), (3, "refused 3, unlock")] {
        let mut client = Fixture::pipelined();
        client.protocol.leave(2);
        assert_eq!(client.arrive(3, PipelinedWrite), "grant 3 at 1+1 unsettled");
        assert_eq!(client.submit(3, &[]), "");
        assert_eq!(client.committed(Ok((2, false))), "done 1, lock");
        assert_eq!(client.locked(Ok(head(latest))), expected);
    }
}

#[test]
fn an_explicit_transaction_waits_for_durable_state() {
    let mut client = Fixture::pipelined();
    assert_eq!(client.arrive(3, Write), "");
    assert_eq!(client.submit(2, &[1]), "");
    assert_eq!(client.committed(Ok((2, false))), "done 1, commit [1] on 2 keeping");
    assert_eq!(client.committed(Ok((3, false))), "done 2, grant 3 at 3+0");
}

#[test]
fn a_contended_lock_is_released_although_writers_wait() {
    let mut client = Fixture::pipelined();
    client.submit(2, &[1]);
    assert_eq!(client.committed(Ok((2, true))), "done 1, commit [1] on 2 releasing");
    assert_eq!(client.arrive(3, PipelinedWrite), "");
    assert_eq!(client.committed(Ok((3, true))), "done 2, lock only");
}

#[test]
fn a_contended_lock_serves_the_writers_that_waited_for_it_and_no_later_one() {
    let mut client = Fixture::new();
    assert_eq!([1, 2, 3].map(|ticket| client.arrive(ticket, Write)), ["lock", "", ""]);
    client.locked(Ok(head(1)));
    client.wait(1);
    client.arrive(4, Write);
    assert_eq!(client.submit(1, &[1]), "commit [1] on 1 keeping");
    assert_eq!(client.committed(Ok((2, true))), "done 1, grant 2 at 2+0");
    assert_eq!(client.submit(2, &[1]), "commit [1] on 2 keeping");
    assert_eq!(client.committed(Ok((3, true))), "done 2, grant 3 at 3+0");
    assert_eq!(client.submit(3, &[1]), "commit [1] on 3 releasing");
    assert_eq!(client.committed(Ok((4, true))), "done 3, lock");
}

#[test]
fn a_backlog_keeps_a_contended_lock_for_a_limited_time() {
    let mut client = Fixture::new();
    assert_eq!([1, 2].map(|ticket| client.arrive(ticket, Write)), ["lock", ""]);
    client.locked(Ok(head(1)));
    client.submit(1, &[1]);
    client.wait(500);
    assert_eq!(client.committed(Ok((2, true))), "done 1, unlock, lock");
}

#[test]
fn a_working_writer_keeps_the_lock_and_a_hanging_one_loses_it_and_its_turn() {
    let mut client = Fixture::new();
    client.arrive(1, Write);
    client.locked(Ok(head(1)));
    assert_eq!(client.wait(400), "lock only");
    client.protocol.set_paused(1, Some(client.now));
    assert_eq!(client.locked(Ok(head(1))), "");
    assert_eq!(client.arrive(2, Write), "");
    assert_eq!(client.wait(2900), "");
    assert_eq!(client.wait(100), "unlock, lock");
    assert_eq!(client.locked(Ok(head(1))), "grant 2 at 1+0");
    assert_eq!(client.submit(1, &[1]), "refused 1");

    client.arrive(3, Write);
    assert_eq!(client.wait(5000), "busy 3, lock only");
}

#[test]
fn another_lineage_or_an_earlier_version_begins_an_epoch() {
    let mut client = Fixture::new();
    for (head, expected) in [
        (head(5), "grant 1 at 5+0"),
        (head(3), "forget all in epoch 1, grant 1 at 3+0"),
        (Head { lineage: Id([1; 16]), ..head(4) }, "forget all in epoch 2, grant 1 at 4+0"),
    ] {
        client.arrive(1, Read);
        assert_eq!(client.fetched(Ok(head)), expected);
    }
}
