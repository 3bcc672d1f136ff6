//! Checks each answer of a node. An application sees only what its client has merged, without the token of each shard.

use std::rc::Rc;

use quorate_protocol::extension::{self, Record};
use quorate_protocol::parse;
use quorate_protocol::request::{self, Consistency, Range, RangeEnd, Token};
use quorate_protocol::response::{Outcome, Refusal, Versioned};
use quorate_protocol::shard::Slots;

use super::World;
use super::plan::{KEYS, TAGS, key, slot, tag_of, tags_in};
use crate::node::{ClientId, Operation, Request};
use crate::sim::world::answer::Answer;
use crate::sim::world::network::Host;
use crate::sim::world::seed::{count, count_if, now};

/// A page of a scan, in any form of the protocol.
struct Page<'a> {
    token: Token,
    items: Vec<(&'a [u8], Versioned<'a>)>,
    /// The last key that it covers; none if it covers the rest of the range.
    last: Option<&'a [u8]>,
}

impl<'a> Page<'a> {
    fn of(answer: &Answer<'a>) -> Option<Self> {
        let plain = |item: &extension::Item<'a>| (item.key, item.record.into());
        let whole = |token, items: Vec<(&'a [u8], _)>, more: bool| Self {
            token,
            last: items.last().filter(|_| more).map(|(key, _)| *key),
            items,
        };
        Some(match answer {
            Answer::Released(Outcome::Page { token, items, more }) => {
                whole(*token, items.iter().map(|item| (item.key, item.versioned)).collect(), *more)
            }
            Answer::Extension(extension::Outcome::Page { token, items, more, .. }) => {
                whole(*token, items.iter().map(plain).collect(), *more)
            }
            Answer::Extension(extension::Outcome::SlotsPage { token, items, last }) => {
                Self { token: *token, items: items.iter().map(plain).collect(), last: *last }
            }
            _ => return None,
        })
    }
}

impl World {
    pub(super) fn check_answer(
        &mut self,
        host: Host,
        client: ClientId,
        request: Rc<[u8]>,
        answer: &Answer<'_>,
    ) {
        let reader = self.machine_of_client(host, client);
        if let Answer::Released(Outcome::Refused(refusal)) = answer {
            if reader.is_some() {
                self.check_refusal(host, &request, refusal);
            }
        } else if let Some((token, slots)) = self.check_read(&request, answer) {
            self.oracle.check_token(token, &slots);
            if self.is_linearizable_at_follower(host, &request) {
                count("linearizable reads at followers");
                let is_moving = !self.oracle.moving.common(&slots).is_empty();
                count_if(is_moving, "linearizable reads of moving slots at followers");
            }
            for tag in tags_in(&slots) {
                self.oracle.reads[tag].extend(reader.map(|reader| (now(), reader, token.index)));
            }
        }
    }

    fn is_linearizable_at_follower(&self, host: Host, request: &[u8]) -> bool {
        let operation = Request::parse(request).unwrap().operation;
        matches!(operation, Operation::Read { consistency: Consistency::LinearizableAtMember, .. })
            && self.machines[host].replica().is_some_and(|replica| !replica.is_leader())
    }

    fn check_refusal(&mut self, host: Host, request: &Rc<[u8]>, refusal: &Refusal) {
        let shard = self.machines[host].cluster;
        if !refusal.is_moved() {
            let is_bad = matches!(refusal, Refusal::BadRequest(_) | Refusal::TokenLost);
            return assert!(!is_bad, "shard {shard} refuses a good request: {refusal}");
        }
        match Request::parse(request).unwrap().operation {
            Operation::Write { options, .. } if options.session.is_some() => {
                count("writes that are sent on");
                self.sent_on.entry(shard).or_default().push(request.clone());
            }
            Operation::Read { .. } => {
                count("reads that are sent on");
                count_if(
                    self.is_linearizable_at_follower(host, request),
                    "linearizable reads that followers send on",
                );
            }
            Operation::Watch { owned: None, .. } => count("watches that see the division"),
            _ => {}
        }
    }

    /// Checks that a read shows the model at its token. Returns that and the slots; none for other requests,
    /// such as the reads of reserved keys by operators.
    fn check_read(&self, request: &[u8], answer: &Answer<'_>) -> Option<(Token, Slots)> {
        use extension::Operation::{GetMany, Scan, ScanSlots};
        if let Ok(request::Request { operation, .. }) = parse(request) {
            return match (operation, answer) {
                (
                    request::Operation::Get { key: key @ [b'k', ..], .. },
                    Answer::Released(Outcome::Value { token, value }),
                ) => {
                    assert_eq!(*value, self.record(key, *token).map(Into::into), "a get is wrong");
                    Some((*token, [slot(tag_of(key))].into_iter().collect()))
                }
                (request::Operation::Scan { range, .. }, _) => {
                    self.check_page(range, false, Slots::all(), answer)
                }
                _ => None,
            };
        }
        match (parse::<extension::Request<'_>>(request).unwrap().operation, answer) {
            (GetMany { keys, .. }, Answer::Extension(extension::Outcome::Records { token, records, .. }))
                if keys.0[0].starts_with(b"k") =>
            {
                let wanted: Vec<_> = keys.0.iter().map(|key| self.record(key, *token)).collect();
                assert_eq!(*records, wanted, "a read of several keys is wrong");
                Some((*token, keys.0.iter().map(|key| slot(tag_of(key))).collect()))
            }
            (Scan { range, reverse, .. }, _) => self.check_page(range, reverse, Slots::all(), answer),
            (ScanSlots { range, reverse, slots, .. }, _) => {
                count_if(
                    slots != Slots::all(),
                    if reverse { "merged pages in reverse" } else { "merged pages" },
                );
                self.check_page(range, reverse, slots, answer)
            }
            _ => None,
        }
    }

    /// A page must have exactly the keys of the part that it covers.
    fn check_page(
        &self,
        range: Range<'_>,
        reverse: bool,
        slots: Slots,
        answer: &Answer<'_>,
    ) -> Option<(Token, Slots)> {
        let Range { start: start @ [b'k', ..], end: RangeEnd::Before(end) } = range else { return None };
        let Page { token, mut items, last } = Page::of(answer)?;
        let is_covered = |key: &&[u8]| {
            (start..end).contains(key)
                && last.is_none_or(|last| if reverse { *key >= last } else { *key <= last })
        };
        let keys: Vec<_> = (0..KEYS).filter(|number| slots.contains(slot(number % TAGS))).map(key).collect();
        let covered = keys.iter().map(|key| &key[..]).filter(is_covered);
        let wanted: Vec<_> = covered.filter_map(|key| Some((key, self.record(key, token)?.into()))).collect();
        if reverse {
            items.reverse();
        }
        assert_eq!(items, wanted, "a page of a scan is wrong");
        Some((token, slots))
    }

    fn record(&self, key: &[u8], token: Token) -> Option<Record<'_>> {
        self.oracle.keys[tag_of(key)].get(key, token.index)
    }
}
