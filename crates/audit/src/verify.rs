//! Offline verification of an export, without the encryption key.
//!
//! Errors report the position of the fault. A modified record is located by comparing it with its neighbours,
//! since each record contains the hash of its predecessor.
//!
//! An export that was truncated at an earlier signed tree head, with its header replaced to match, is
//! indistinguishable from a valid older export. To detect this, store a tree head externally: see
//! [`Trust::kept`].
use crate::{
    chain::Chain,
    encryption::AuditKey,
    export::{Header, parse_line},
    link::{self, Body, Link},
    merkle::Tree,
    redaction::{REDACTIONS_TYPE, Redactions, parse_trailer},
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

/// Maximum distance, in records, between an embedded tree head and the prefix it covers for its root to be
/// checked. Milestone heads are checked at any distance.
const MAX_HEAD_LAG: usize = 16_384;
const MAX_LINE_BYTES: usize = 16 << 20;

/// The trust anchors for verifying an export.
#[derive(Debug, Clone, Default)]
pub struct Trust {
    /// The trusted public keys. `None` uses the export's own keys, which proves only internal consistency.
    pub keys: Option<Jwks>,
    /// An externally stored signed tree head. The export must contain the records it covers.
    pub kept: Option<String>,
}

/// The summary of a verified export.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Verified {
    /// Sequence number of the first record.
    pub first: u64,
    /// Sequence number of the last record.
    pub last: u64,
    /// Number of signed tree heads among the records.
    pub heads: u64,
    /// Number of tree heads signed with unknown keys, for example before a key rotation. They match the
    /// records and are covered by the final head, but their signatures were not verified.
    pub heads_of_other_keys: u64,
    /// Whether the externally stored tree head predates the first exported record, so that continuity with it
    /// could not be verified.
    pub kept_is_too_old: bool,
    /// The claims of the final tree head.
    pub head: AuditHeadClaims,
    /// IDs of the keys that were trusted.
    pub keys: Vec<String>,
}

/// A verification failure and its position in the export.
#[derive(Debug, thiserror::Error)]
pub enum Fault {
    /// The header is invalid.
    #[error("line 1 is not a valid export header or was modified")]
    Header,
    /// A record line is malformed.
    #[error("record {seq} (line {line}) was modified and cannot be parsed")]
    Line {
        /// The expected sequence number.
        seq: u64,
        /// The line number.
        line: u64,
    },
    /// A record does not match the hash chain.
    #[error("record {0} was modified")]
    Changed(u64),
    /// Records are missing.
    #[error("records {first} to {last} are missing")]
    Missing {
        /// The first missing sequence number.
        first: u64,
        /// The last missing sequence number.
        last: u64,
    },
    /// Records are out of order.
    #[error("records are out of order: expected record {expected}, found record {found}")]
    Order {
        /// The expected sequence number.
        expected: u64,
        /// The sequence number found.
        found: u64,
    },
    /// The export is truncated.
    #[error("the export is truncated: expected records up to {wanted}, but the last is {last}")]
    Cut {
        /// The last sequence number present.
        last: u64,
        /// The number of records that the tree head covers.
        wanted: u64,
    },
    /// A tree head was not signed by a trusted key.
    #[error("the tree head {} is forged: no trusted key verifies its signature", head_location(*.0))]
    Forged(Option<u64>),
    /// A signed tree head does not match the records.
    #[error("the records up to {size} do not match the signed tree head {}", head_location(*.seq))]
    OtherRecords {
        /// The number of records that the tree head covers.
        size: u64,
        /// The tree head's own sequence number, or `None` for the one in the header.
        seq: Option<u64>,
    },
    /// The export could not be read.
    #[error(transparent)]
    Io(#[from] io::Error),
}

fn head_location(seq: Option<u64>) -> String {
    seq.map_or_else(|| "in line 1".to_owned(), |seq| format!("in record {seq}"))
}

/// Verifies an entire export.
///
/// # Errors
/// Returns the first [`Fault`] found.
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
    // The state of an empty chain is determined by its origin.
    if start.size() == 0 && start != Chain::new(&header.origin()) {
        return Err(Fault::Header);
    }
    let mut check = ExportVerifier {
        keys: KeySet::new(jwks),
        first: start.size() + 1,
        recent: VecDeque::from([TreeState::of(&start)]),
        milestones: BTreeMap::new(),
        chain: start,
        heads: 0,
        strangers: Vec::new(),
        redactions: header.is_redacted().then(Redactions::default),
    };
    let head = check.verify_head(&header.head).map_err(|_| Fault::Forged(None))?;
    let kept = trust.kept.as_deref().map(|kept| check.verify_external_head(kept)).transpose()?;
    kept.as_ref().map(|kept| check_same_journal(kept, &head)).transpose()?;
    let mut ahead = lines.record(check.first)?;
    while let Some((seq, encoded)) = ahead {
        let expected = check.chain.size() + 1;
        // Read ahead: the next record shows which of two mismatched records was modified.
        ahead = lines.record(expected + 1)?;
        let next = ahead.as_ref().map(|(seq, encoded)| (*seq, encoded.as_slice()));
        check.verify_record(seq, &encoded, next, &head)?;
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
    if hex::encode(check.chain.last()) != head.hash {
        // An attacker who rewrites records must re-sign the embedded tree heads with an unknown key.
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

/// Rejects a stored head of another journal, which would otherwise make the export look modified or truncated.
fn check_same_journal(kept: &AuditHeadClaims, head: &AuditHeadClaims) -> io::Result<()> {
    if (kept.iss, kept.inc) == (head.iss, head.inc) {
        return Ok(());
    }
    let message = format!(
        "the saved tree head is from cluster {}, incarnation {}, but the export is from cluster {}, incarnation {}; \
         if you restored the cluster, which starts a new journal, use a head that was saved after the restore",
        kept.iss, kept.inc, head.iss, head.inc
    );
    Err(io::Error::new(io::ErrorKind::InvalidData, message))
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

    /// Reads the next record, which is expected to have sequence number `seq`.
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

/// The tree and generation that a tree head must match at a given size.
struct TreeState {
    tree: Tree,
    generation: u64,
}

impl TreeState {
    fn of(chain: &Chain) -> Self {
        Self { tree: chain.tree().clone(), generation: chain.generation() }
    }

    fn matches_claims(&self, claims: &AuditHeadClaims) -> bool {
        hex::encode(self.tree.root()) == claims.root && self.generation == claims.generation
    }
}

struct ExportVerifier {
    keys: KeySet,
    first: u64,
    chain: Chain,
    /// The state after each recent record, newest last.
    recent: VecDeque<TreeState>,
    /// The state at each milestone whose tree head has not been seen yet, by size.
    milestones: BTreeMap<u64, TreeState>,
    heads: u64,
    /// Sequence numbers of embedded tree heads signed with an unknown key.
    strangers: Vec<u64>,
    redactions: Option<Redactions>,
}

impl ExportVerifier {
    fn record_position(&mut self) {
        self.recent.push_back(TreeState::of(&self.chain));
        if self.recent.len() > MAX_HEAD_LAG {
            self.recent.pop_front();
        }
        if self.chain.is_at_milestone() {
            self.milestones.insert(self.chain.size(), TreeState::of(&self.chain));
        }
    }

    /// Verifies a tree head's signature and returns its claims.
    fn verify_head(&self, signed: &str) -> Result<AuditHeadClaims, JwsError> {
        self.keys.verify(AUDIT_HEAD_TYPE, signed)
    }

    /// Returns the claims of an externally stored tree head. If its key is unknown, the caller is trusted to
    /// vouch for it.
    fn verify_external_head(&self, signed: &str) -> Result<AuditHeadClaims, Fault> {
        let old = |error| if error == JwsError::UnknownKey { unverified(signed) } else { None };
        self.verify_head(signed).or_else(|error| old(error).ok_or(Fault::Forged(None)))
    }

    /// Returns the claims of an embedded tree head. An unknown key is tolerated because keys rotate and the
    /// final head covers all earlier ones. The claims are still compared with the records.
    fn verify_embedded_head(&mut self, signed: &str, seq: u64) -> Result<AuditHeadClaims, Fault> {
        match self.verify_head(signed) {
            Err(JwsError::UnknownKey) => {
                self.strangers.push(seq);
                unverified(signed).ok_or(Fault::Forged(Some(seq)))
            }
            known => known.map_err(|_| Fault::Forged(Some(seq))),
        }
    }

    fn verify_record(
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
            return Err(self.locate_modification(seq, encoded, next, head));
        }
        self.chain.add(&link, encoded);
        self.record_position();
        if let Body::Head(signed) = &link.body {
            self.heads += 1;
            let claims = self.verify_embedded_head(signed, seq)?;
            self.compare(&claims, Some(seq))?;
            self.milestones.remove(&claims.size);
        }
        Ok(())
    }

    /// Identifies the modified record when `seq` does not chain to its predecessor. If the successor confirms
    /// the hash of `seq`, the predecessor was modified.
    fn locate_modification(
        &self,
        seq: u64,
        encoded: &[u8],
        next: Option<(u64, &[u8])>,
        head: &AuditHeadClaims,
    ) -> Fault {
        let own = link::hash(encoded);
        let is_known = match next {
            Some((_, next)) => Link::decode(next).is_some_and(|next| next.prev == own),
            None => head.size == seq && head.hash == hex::encode(own),
        };
        match (is_known, seq > self.first) {
            (true, true) => Fault::Changed(seq - 1),
            // The first record chains to the header.
            (true, false) => Fault::Header,
            (false, _) => Fault::Changed(seq),
        }
    }

    /// Compares a tree head with the records, if the state at its size is still available.
    fn compare(&self, claims: &AuditHeadClaims, seq: Option<u64>) -> Result<(), Fault> {
        let ago = usize::try_from(self.chain.size().saturating_sub(claims.size)).unwrap_or(usize::MAX);
        let recent = self.recent.iter().nth_back(ago);
        let reached = recent.or_else(|| self.milestones.get(&claims.size));
        if claims.size > self.chain.size() || reached.is_some_and(|reached| !reached.matches_claims(claims)) {
            return Err(Fault::OtherRecords { size: claims.size, seq });
        }
        Ok(())
    }
}

/// Decrypts an export, calls `each` for every record, and returns the number of records decrypted. Returns 0
/// if the key is wrong.
///
/// # Errors
/// Fails if `each` fails, only some records can be decrypted, or the export does not [`verify`] against its
/// own keys. The export is verified as it is read: discard the records if an error is returned.
pub fn decrypt(
    export: impl BufRead,
    key: &AuditKey,
    mut each: impl FnMut(&ringfence_protocol::api::AuditRecord) -> io::Result<()>,
) -> Result<u64, Fault> {
    let (mut cipher, mut opened, mut unreadable) = (None, 0, None);
    verify_each(export, &Trust { keys: None, kept: None }, |header, encoded| {
        let cipher =
            cipher.get_or_insert_with(|| crate::encryption::RecordCipher::new(key, &header.origin()));
        if let Some(record) = crate::record::open(encoded, cipher) {
            opened += 1;
            return each(&record);
        }
        unreadable = unreadable.or(Link::decode(encoded)
            .filter(|link| !matches!(link.body, Body::Head(_)))
            .map(|link| link.seq));
        Ok(())
    })?;
    // If no record can be decrypted, the key is wrong.
    unreadable.filter(|_| opened > 0).map_or(Ok(opened), |seq| Err(Fault::Changed(seq)))
}
