//! Checking an export offline, without the key that its records are sealed with.
//!
//! What is wrong is named with its position. A record is told from its neighbours by who agrees with whom: its own hash is in
//! the one behind it, and the hash of the one before it in itself.
//!
//! What can't be seen: an export that was cut at an earlier signed head, and whose first line was replaced by that head's, is
//! a good export of an earlier time. Whoever keeps a head elsewhere finds that too: see [`Trust::kept`].
use crate::{
    chain::Chain,
    export::{Header, parse_line},
    link::{self, Body, Link},
    merkle::Tree,
    redaction::{REDACTIONS_TYPE, Redactions, parse_trailer},
    seal::{AuditKey, hex},
};
use ringfence_protocol::{
    claims::{AUDIT_HEAD_TYPE, AuditHeadClaims},
    jws::{Jwks, JwsError, KeySet, unverified},
};
use serde::Serialize;
use std::{
    collections::{BTreeMap, VecDeque},
    io::{self, BufRead},
};

/// How many records a head within an export may lie behind what it covers to be checked too. That of a milestone may come at any time.
const HEAD_DELAY: usize = 16_384;
const MAX_LINE_BYTES: usize = 16 << 20;

/// What an export is held against.
#[derive(Debug, Clone, Default)]
pub struct Trust {
    /// The keys that may have signed; `None`: those that the export itself names, which only proves that it is whole.
    pub keys: Option<Jwks>,
    /// A signed head that was kept elsewhere: the export must have what it covers.
    pub kept: Option<String>,
}

/// An export that holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Verified {
    /// The number of the first record.
    pub first: u64,
    /// The number of the last one.
    pub last: u64,
    /// How many signed heads are among them.
    pub heads: u64,
    /// How many of those were signed with keys that are not at hand, as after a change of keys. What they say holds, and the last head
    /// covers them; who signed them is not shown.
    pub heads_of_other_keys: u64,
    /// Whether the head that was kept elsewhere is of records that are not in the export any more, so that nothing shows
    /// whether these follow it.
    pub kept_is_too_old: bool,
    /// What the last head says.
    pub head: AuditHeadClaims,
    /// The names of the keys that were taken.
    pub keys: Vec<String>,
}

/// What is wrong with an export, and where.
#[derive(Debug, thiserror::Error)]
pub enum Fault {
    /// The first line is not one that a node writes.
    #[error("line 1 is not the beginning of an export, or was changed")]
    Header,
    /// A line is not one that a node writes.
    #[error("record {seq} (line {line}) was changed: it is no record any more")]
    Line {
        /// The record that should be there.
        seq: u64,
        /// The line.
        line: u64,
    },
    /// A record is not the one that the others were chained to.
    #[error("record {0} was changed")]
    Changed(u64),
    /// Records are not there.
    #[error("records {first} to {last} are missing")]
    Missing {
        /// The first of them.
        first: u64,
        /// The last of them.
        last: u64,
    },
    /// Records are not in their order.
    #[error("record {found} is where record {expected} should be: the order was changed")]
    Order {
        /// What should be there.
        expected: u64,
        /// What is there.
        found: u64,
    },
    /// The export ends too early.
    #[error("it ends with record {last}, and goes up to {wanted}: it was cut")]
    Cut {
        /// The last record.
        last: u64,
        /// What the head covers.
        wanted: u64,
    },
    /// A head was not signed by the cluster.
    #[error("the signed head {} is forged: none of the keys has signed it", place(*.0))]
    Forged(Option<u64>),
    /// A head was signed for other records.
    #[error("the records up to {size} are not those for which the head {} was signed", place(*.seq))]
    OtherRecords {
        /// How many records the head covers.
        size: u64,
        /// The head's own number; `None` for the one in line 1.
        seq: Option<u64>,
    },
    /// It can't be read.
    #[error(transparent)]
    Io(#[from] io::Error),
}

fn place(seq: Option<u64>) -> String {
    seq.map_or_else(|| "in line 1".to_owned(), |seq| format!("that is record {seq}"))
}

/// Checks an export from its first line to its last.
///
/// # Errors
/// The first [`Fault`] that there is.
pub fn verify(export: impl BufRead, trust: &Trust) -> Result<Verified, Fault> {
    verify_each(export, trust, |_, _| Ok(()))
}

fn verify_each(
    export: impl BufRead,
    trust: &Trust,
    mut each: impl FnMut(&Header, &[u8]) -> io::Result<()>,
) -> Result<Verified, Fault> {
    let mut lines = Lines { reader: export, at: 0, trailer: None };
    let header = lines.next()?.and_then(|line| Header::parse(&line)).ok_or(Fault::Header)?;
    if !header.keys_are_whole() {
        return Err(Fault::Header);
    }
    let jwks = trust.keys.as_ref().unwrap_or(&header.keys);
    let start = header.start().ok_or(Fault::Header)?;
    // What precedes the first record of all is known.
    if start.size() == 0 && start != Chain::new(&header.origin()) {
        return Err(Fault::Header);
    }
    let mut check = Check {
        keys: KeySet::new(jwks),
        first: start.size() + 1,
        recent: VecDeque::from([Reached::of(&start)]),
        milestones: BTreeMap::new(),
        chain: start,
        heads: 0,
        strangers: Vec::new(),
        redactions: header.is_redacted().then(Redactions::default),
    };
    let head = check.signed(&header.head).map_err(|_| Fault::Forged(None))?;
    let kept = trust.kept.as_deref().map(|kept| check.kept(kept)).transpose()?;
    let mut ahead = lines.record(check.first)?;
    while let Some((seq, encoded)) = ahead {
        let expected = check.chain.size() + 1;
        // What stands behind may be needed to say which of two is wrong.
        ahead = lines.record(expected + 1)?;
        let next = ahead.as_ref().map(|(seq, encoded)| (*seq, encoded.as_slice()));
        check.take(seq, &encoded, next, &head)?;
        each(&header, &encoded)?;
        if let Some(kept) = kept.as_ref().filter(|kept| kept.size == check.chain.size()) {
            check.compare(kept, None)?;
        }
    }
    let last = check.chain.size();
    let kept_size = kept.map(|kept| kept.size);
    let wanted = kept_size.unwrap_or_default().max(head.size);
    if last < wanted {
        return Err(Fault::Cut { last, wanted });
    }
    if hex(check.chain.last()) != head.hash {
        // Whoever writes records anew signs the heads among them with a key of their own.
        return Err(check.strangers.first().map_or(Fault::Changed(last), |seq| Fault::Forged(Some(*seq))));
    }
    check.compare(&head, None)?;
    let signed = lines.trailer.map(|signed| check.keys.verify(REDACTIONS_TYPE, &signed).ok());
    if signed != check.redactions.as_ref().map(|redactions| Some(redactions.claims(&head.root))) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the redacted records do not match the signed list in the last line",
        )
        .into());
    }
    if (head.iss, head.inc) != (header.origin().cluster, header.origin().incarnation) {
        return Err(Fault::Header);
    }
    let keys = jwks.keys.iter().map(|key| key.kid.clone()).collect();
    Ok(Verified {
        first: check.first,
        last,
        heads: check.heads,
        heads_of_other_keys: check.strangers.len() as u64,
        kept_is_too_old: kept_size.is_some_and(|size| size < check.first),
        head,
        keys,
    })
}

struct Lines<R> {
    reader: R,
    at: u64,
    trailer: Option<String>,
}

impl<R: BufRead> Lines<R> {
    fn next(&mut self) -> io::Result<Option<String>> {
        self.at += 1;
        let mut line = Vec::new();
        let length = io::Read::take(&mut self.reader, MAX_LINE_BYTES as u64).read_until(b'\n', &mut line)?;
        if length == MAX_LINE_BYTES {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("line {} exceeds the limit of {} MiB", self.at, MAX_LINE_BYTES >> 20),
            ));
        }
        // A line that is not UTF-8 fails to parse like any other changed line.
        let line = str::from_utf8(&line).unwrap_or_default();
        let line = line.strip_prefix('\u{feff}').filter(|_| self.at == 1).unwrap_or(line);
        let line = line.strip_suffix("\r\n").or_else(|| line.strip_suffix('\n')).unwrap_or(line);
        // An editor may add a blank line at the end.
        let is_end = line.is_empty() && length <= "\r\n".len() && self.reader.fill_buf()?.is_empty();
        Ok((!is_end).then(|| line.to_owned()))
    }

    /// The next record, which should be number `seq`.
    fn record(&mut self, seq: u64) -> Result<Option<(u64, Vec<u8>)>, Fault> {
        let Some(line) = self.next()? else { return Ok(None) };
        if let Some(signed) = parse_trailer(&line)
            && self.next()?.is_none()
        {
            self.trailer = Some(signed.to_owned());
            return Ok(None);
        }
        parse_line(&line).map(Some).ok_or(Fault::Line { seq, line: self.at })
    }
}

/// What a head has to say of the records up to somewhere.
struct Reached {
    tree: Tree,
    generation: u64,
}

impl Reached {
    fn of(chain: &Chain) -> Self {
        Self { tree: chain.tree().clone(), generation: chain.generation() }
    }

    fn is_told_by(&self, claims: &AuditHeadClaims) -> bool {
        hex(&self.tree.root()) == claims.root && self.generation == claims.generation
    }
}

struct Check {
    keys: KeySet,
    first: u64,
    chain: Chain,
    /// After each of the last records, the newest at the end.
    recent: VecDeque<Reached>,
    /// At the milestones whose heads are yet to come, by their sizes.
    milestones: BTreeMap<u64, Reached>,
    heads: u64,
    /// The heads among the records that were signed with a key that is not at hand.
    strangers: Vec<u64>,
    redactions: Option<Redactions>,
}

impl Check {
    fn record_position(&mut self) {
        self.recent.push_back(Reached::of(&self.chain));
        if self.recent.len() > HEAD_DELAY {
            self.recent.pop_front();
        }
        if self.chain.is_at_milestone() {
            self.milestones.insert(self.chain.size(), Reached::of(&self.chain));
        }
    }

    /// What a head says that one of the keys has signed.
    fn signed(&self, signed: &str) -> Result<AuditHeadClaims, JwsError> {
        self.keys.verify(AUDIT_HEAD_TYPE, signed)
    }

    /// What a head says that was kept elsewhere: whoever kept it vouches for it where its key is gone.
    fn kept(&self, signed: &str) -> Result<AuditHeadClaims, Fault> {
        let old = |error| if error == JwsError::UnknownKey { unverified(signed) } else { None };
        self.signed(signed).or_else(|error| old(error).ok_or(Fault::Forged(None)))
    }

    /// What a head among the records says. Keys change, and the last head covers all before it: one whose key is not at hand is held
    /// against the records as any other.
    fn among_records(&mut self, signed: &str, seq: u64) -> Result<AuditHeadClaims, Fault> {
        match self.signed(signed) {
            Err(JwsError::UnknownKey) => {
                self.strangers.push(seq);
                unverified(signed).ok_or(Fault::Forged(Some(seq)))
            }
            known => known.map_err(|_| Fault::Forged(Some(seq))),
        }
    }

    fn take(
        &mut self,
        seq: u64,
        encoded: &[u8],
        next: Option<(u64, &[u8])>,
        head: &AuditHeadClaims,
    ) -> Result<(), Fault> {
        let expected = self.chain.size() + 1;
        if seq != expected {
            return Err(match next {
                Some((next, _)) if seq < expected || next < seq => Fault::Order { expected, found: seq },
                _ if seq < expected => Fault::Order { expected, found: seq },
                _ => Fault::Missing { first: expected, last: seq - 1 },
            });
        }
        if let Some((hash, is_setting)) =
            self.redactions.as_mut().and_then(|redactions| redactions.read(seq, encoded))
        {
            self.chain.add_hash(hash, is_setting);
            self.record_position();
            return Ok(());
        }
        let link = Link::decode(encoded).filter(|link| link.seq == seq).ok_or(Fault::Changed(seq))?;
        if link.prev != *self.chain.last() {
            return Err(self.blame(seq, encoded, next, head));
        }
        self.chain.add(&link, encoded);
        self.record_position();
        if let Body::Head(signed) = &link.body {
            self.heads += 1;
            let claims = self.among_records(signed, seq)?;
            self.compare(&claims, Some(seq))?;
            self.milestones.remove(&claims.size);
        }
        Ok(())
    }

    /// Record `seq` does not name the one before it: one of the two was changed. If what follows it knows it as it is, it
    /// was the one before.
    fn blame(&self, seq: u64, encoded: &[u8], next: Option<(u64, &[u8])>, head: &AuditHeadClaims) -> Fault {
        let own = link::hash(encoded);
        let is_known = match next {
            Some((_, next)) => Link::decode(next).is_some_and(|next| next.prev == own),
            None => head.size == seq && head.hash == hex(&own),
        };
        match (is_known, seq > self.first) {
            (true, true) => Fault::Changed(seq - 1),
            // What the first record follows is in the first line.
            (true, false) => Fault::Header,
            (false, _) => Fault::Changed(seq),
        }
    }

    /// Holds the records against a head, if those that it covers are known.
    fn compare(&self, claims: &AuditHeadClaims, seq: Option<u64>) -> Result<(), Fault> {
        let ago = usize::try_from(self.chain.size().saturating_sub(claims.size)).unwrap_or(usize::MAX);
        let recent = self.recent.iter().nth_back(ago);
        let reached = recent.or_else(|| self.milestones.get(&claims.size));
        if claims.size > self.chain.size() || reached.is_some_and(|reached| !reached.is_told_by(claims)) {
            return Err(Fault::OtherRecords { size: claims.size, seq });
        }
        Ok(())
    }
}

/// The records of an export in clear, one JSON document each, as far as the key opens them.
///
/// # Errors
/// Where the first line is none, or a record is not whole; the rest is for [`verify`].
/// The export is verified as it is read: discard the records if an error is returned.
pub fn decrypt(
    export: impl BufRead,
    key: &AuditKey,
    mut each: impl FnMut(&ringfence_protocol::body::AuditRecord) -> io::Result<()>,
) -> Result<u64, Fault> {
    let (mut sealer, mut opened, mut unreadable) = (None, 0, None);
    verify_each(export, &Trust { keys: None, kept: None }, |header, encoded| {
        let sealer = sealer.get_or_insert_with(|| crate::seal::Sealer::new(key, &header.origin()));
        if let Some(record) = crate::record::open(encoded, sealer) {
            opened += 1;
            return each(&record);
        }
        unreadable = unreadable.or(Link::decode(encoded)
            .filter(|link| !matches!(link.body, Body::Head(_)))
            .map(|link| link.seq));
        Ok(())
    })?;
    // If no record opens, the key is wrong.
    unreadable.filter(|_| opened > 0).map_or(Ok(opened), |seq| Err(Fault::Changed(seq)))
}
