//! The commits in a pushed pack, read in one pass and in bounded memory. These functions block.
use crate::spool::Payload;
use gix_hash::{Kind, ObjectId};
use gix_object::CommitRefIter;
use gix_pack::data::{self, decode::entry::ResolvedBase, entry::Header};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io::{self, BufRead, BufReader, Read},
};
use tracing::debug;

/// The limits of a walk. Past them, the remaining commits are unknown, and a push counts as forced.
pub(super) const MAX_COMMIT_BYTES: usize = 1 << 20;
pub(super) const MAX_KEPT_BYTES: usize = 32 << 20;
pub(super) const MAX_INFLATED_BYTES: u64 = 4 << 30;
/// The memory that a commit takes besides its content.
const COMMIT_OVERHEAD_BYTES: usize = 200;
const MAX_MISSING_BASES: usize = 64;
const DELTA_START_BYTES: u64 = 64;
const MIN_ID_DIGITS: usize = 32;
const BUFFER_BYTES: usize = 256 << 10;

pub(super) fn malformed(cause: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{cause}"))
}

/// The pack at the end of a request's body.
pub(super) struct Pack {
    pub(super) body: Payload,
    pub(super) start: u64,
    pub(super) hash: Kind,
}

/// The commits of a walk, newest first, and those at which it leaves the pack.
#[derive(Default)]
pub(super) struct Walk {
    pub(super) commits: Vec<ObjectId>,
    pub(super) boundary: Vec<ObjectId>,
}

impl Walk {
    pub(super) fn reaches(&self, id: ObjectId) -> bool {
        self.commits.contains(&id) || self.boundary.contains(&id)
    }
}

#[derive(Default)]
pub(super) struct Commits {
    content: BTreeMap<ObjectId, Vec<u8>>,
    by_offset: BTreeMap<u64, ObjectId>,
    bytes: usize,
    /// Commits of the server, against which a thin pack has deltas.
    bases: BTreeMap<ObjectId, Vec<u8>>,
    /// The bases that deltas lack. A delta does not state its type, so those that look like a commit's come first.
    pub(super) missing_bases: [Vec<ObjectId>; 2],
    /// The bases that the server has been asked for.
    asked: BTreeSet<ObjectId>,
    /// Whether every commit of the pack is here, unless the pack is thin.
    pub(super) is_complete: bool,
}

impl Commits {
    pub(super) fn walk(&self, tips: &[ObjectId]) -> Walk {
        let mut walk = Walk::default();
        let mut seen = BTreeSet::new();
        let mut open: VecDeque<_> = tips.iter().copied().filter(|tip| seen.insert(*tip)).collect();

        while let Some(id) = open.pop_front() {
            let Some(commit) = self.content.get(&id) else {
                walk.boundary.push(id);
                continue;
            };
            walk.commits.push(id);
            open.extend(
                CommitRefIter::from_bytes(commit, id.kind())
                    .parent_ids()
                    .filter(|parent| seen.insert(*parent)),
            );
        }
        walk
    }

    /// Returns the short ID, the subject and the author of a commit of a walk.
    pub(super) fn describe(&self, id: ObjectId, max_subject: usize) -> String {
        let commit = CommitRefIter::from_bytes(&self.content[&id], id.kind());
        let message = commit.message().map(ToString::to_string).unwrap_or_default();
        let subject = message.lines().next().unwrap_or_default();
        let author = commit.author().map(|it| it.name.to_string()).unwrap_or_default();
        format!("{} {subject:.max_subject$} ({author:.60})", id.to_hex_with_len(10))
    }

    /// Takes a base from another pack, and returns whether that has it.
    pub(super) fn add_base(&mut self, id: ObjectId, mut source: Self) -> bool {
        self.asked.insert(id);
        let Some(commit) = source.content.remove(&id) else { return false };
        self.bytes += commit.len() + COMMIT_OVERHEAD_BYTES;
        self.bases.insert(id, commit);
        true
    }

    /// The delta of a commit usually begins with the ID of another tree or parent, as text.
    fn note_missing_base(&mut self, id: ObjectId, delta_start: &[u8]) {
        let has_id =
            delta_start.split(|byte| !byte.is_ascii_hexdigit()).any(|digits| digits.len() >= MIN_ID_DIGITS);
        let bases = &mut self.missing_bases[usize::from(!has_id)];
        if bases.len() < MAX_MISSING_BASES && !bases.contains(&id) && !self.asked.contains(&id) {
            bases.push(id);
        }
    }

    /// Returns the commit of which an entry is a delta.
    fn delta_base(&self, entry: &data::Entry) -> Option<&[u8]> {
        let id = match &entry.header {
            Header::OfsDelta { base_distance } => {
                self.by_offset.get(&entry.checked_base_pack_offset(*base_distance)?)?
            }
            Header::RefDelta { base_id } => base_id,
            Header::Commit | Header::Tree | Header::Blob | Header::Tag => return None,
        };
        self.content.get(id).or_else(|| self.bases.get(id)).map(Vec::as_slice)
    }
}

impl Pack {
    /// Returns the bytes before the checksum, and their number.
    pub(super) fn content(&self) -> io::Result<(io::Take<impl BufRead>, u64)> {
        let length = self.body.length().checked_sub(self.start + self.hash.len_in_bytes() as u64);
        let length = length
            .filter(|length| *length >= data::header::SIZE as u64)
            .ok_or_else(|| malformed("it is missing or truncated"))?;
        Ok((BufReader::with_capacity(BUFFER_BYTES, self.body.reader(self.start)).take(length), length))
    }

    pub(super) fn object_count(input: &mut impl Read) -> io::Result<u32> {
        let mut header = [0; data::header::SIZE];
        input.read_exact(&mut header)?;
        Ok(data::header::decode(&header).map_err(|_| malformed("its header is invalid"))?.1)
    }

    /// Checks the header and the checksum.
    pub(super) fn verify(&self) -> io::Result<()> {
        Self::object_count(&mut self.content()?.0)?;

        let (mut input, length) = self.content()?;
        let mut hasher = gix_hash::hasher(self.hash);
        while let chunk @ [_, ..] = input.fill_buf()? {
            let size = chunk.len();
            hasher.update(chunk);
            input.consume(size);
        }

        let mut checksum = Vec::new();
        self.body.reader(self.start + length).read_to_end(&mut checksum)?;
        let is_intact = hasher.try_finalize().map_err(malformed)?.as_bytes() == checksum;
        if is_intact { Ok(()) } else { Err(malformed("its checksum is wrong")) }
    }

    /// gitoxide applies a delta only within a pack, so this makes one of the single entry that ends at `end`.
    pub(super) fn apply_delta(&self, base: &[u8], entry: &data::Entry, end: u64) -> Option<Vec<u8>> {
        let mut bytes = data::header::encode(data::Version::V2, 1).to_vec();
        Header::RefDelta { base_id: self.hash.null() }.write_to(entry.decompressed_size, &mut bytes).ok()?;
        let length = (end - entry.data_offset).min(2 * MAX_COMMIT_BYTES as u64);
        self.body.reader(self.start + entry.data_offset).take(length).read_to_end(&mut bytes).ok()?;
        bytes.extend(self.hash.null().as_bytes());
        let limit = Some(4 * MAX_COMMIT_BYTES as u64);
        let limits = data::DecodeLimits { max_entry_bytes: limit, max_decode_workspace_bytes: limit };
        let pack = data::File::from_data(bytes, "".into(), self.hash).ok()?.with_decode_limits(limits);

        let resolve = |_: &gix_hash::oid, out: &mut Vec<u8>| {
            base.clone_into(out);
            Ok(Some(ResolvedBase::OutOfPack { kind: gix_object::Kind::Commit, end: out.len() }))
        };
        let entry = pack.entry(data::header::SIZE as u64).ok()?;
        let mut commit = Vec::new();
        pack.decode_entry(
            entry,
            &mut commit,
            &mut gix_zlib::Inflate::default(),
            &resolve,
            &mut gix_pack::cache::Never,
        )
        .ok()?;
        Some(commit)
    }

    /// Adds the commits of the pack, and stops at its first file if they are enough.
    pub(super) fn read_commits(
        &self,
        commits: &mut Commits,
        is_enough: impl Fn(&Commits) -> bool,
    ) -> io::Result<()> {
        let (mut input, length) = self.content()?;
        let mut inflated = 0_u64;
        let mut has_files = false;
        let mut has_gap = false;

        for _ in 0..Self::object_count(&mut input)? {
            let offset = length - input.limit();
            let entry = data::Entry::from_read(&mut input, offset, self.hash.len_in_bytes())?;
            inflated = inflated.saturating_add(entry.decompressed_size);
            if inflated > MAX_INFLATED_BYTES || commits.bytes > MAX_KEPT_BYTES {
                debug!("the remaining commits are unknown: the pack exceeds the limits of a walk");
                return Ok(());
            }

            // Git usually puts the commits first, so the rest of a fast-forward need not be read.
            let is_file = matches!(entry.header, Header::Tree | Header::Blob);
            if is_file && !has_files && is_enough(commits) {
                return Ok(());
            }
            has_files |= is_file;

            // An entry does not state its compressed size, so even an unwanted one is inflated to find the next.
            let is_kept =
                entry.header == Header::Commit && entry.decompressed_size <= MAX_COMMIT_BYTES as u64;
            let mut object = flate2::bufread::ZlibDecoder::new(&mut input).take(entry.decompressed_size + 1);
            let mut content = Vec::new();
            let wanted = if is_kept { entry.decompressed_size } else { DELTA_START_BYTES };
            let start = (&mut object).take(wanted).read_to_end(&mut content)? as u64;
            if start + io::copy(&mut object, &mut io::sink())? != entry.decompressed_size {
                return Err(malformed("an object does not have its stated size"));
            }

            // A delta has the type of its base, so the delta of a commit is also a commit.
            let commit = if is_kept {
                Some(std::mem::take(&mut content))
            } else {
                let end = length - input.limit();
                commits.delta_base(&entry).and_then(|base| self.apply_delta(base, &entry, end))
            };
            if let Some(mut commit) = commit {
                let id = gix_object::compute_hash(self.hash, gix_object::Kind::Commit, &commit)
                    .map_err(malformed)?;
                commit.shrink_to_fit();
                commits.by_offset.insert(offset, id);
                let bytes = commit.len() + COMMIT_OVERHEAD_BYTES;
                if commits.content.insert(id, commit).is_none() {
                    commits.bytes += bytes;
                }
            } else if entry.header == Header::Commit || commits.delta_base(&entry).is_some() {
                has_gap = true;
            } else if let Header::RefDelta { base_id } = entry.header {
                has_gap |= !has_files;
                commits.note_missing_base(base_id, &content);
            }
        }
        commits.is_complete = !has_gap;
        Ok(())
    }
}
