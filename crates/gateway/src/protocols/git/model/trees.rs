//! The commits and trees of packs, and the files in which two commits differ. These functions block.
use super::pack::{MAX_COMMIT_BYTES, MAX_INFLATED_BYTES, MAX_KEPT_BYTES, Pack, malformed};
use gix_hash::ObjectId;
use gix_object::{CommitRefIter, Kind, TreeRefIter, tree::EntryMode};
use gix_pack::data::{Entry, entry::Header};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read},
};

/// A push that changes more counts as a change of every file.
pub(super) const MAX_FILES: usize = 500;
/// Trees can repeat each other, so a small pack can have any number of directories.
const MAX_DIRECTORIES: usize = 10_000;
/// The memory that an object takes besides its content.
const OVERHEAD_BYTES: usize = 200;

/// The paths of changed files, each with whether it is deleted.
pub(super) type Files = BTreeMap<String, bool>;
type Directory = BTreeMap<Vec<u8>, (EntryMode, ObjectId)>;

#[derive(Default)]
pub(super) struct Trees {
    objects: BTreeMap<ObjectId, (Kind, Vec<u8>)>,
    bytes: usize,
}

impl Trees {
    /// Adds the commits and trees of a pack, as far as the limits allow. Add the bases of a thin pack first.
    pub(super) fn read(&mut self, pack: &Pack) -> io::Result<()> {
        let (mut input, length) = pack.content()?;
        let (mut by_offset, mut inflated) = (BTreeMap::new(), 0_u64);

        for _ in 0..Pack::object_count(&mut input)? {
            let offset = length - input.limit();
            let entry = Entry::from_read(&mut input, offset, pack.hash.len_in_bytes())?;
            inflated = inflated.saturating_add(entry.decompressed_size);
            if inflated > MAX_INFLATED_BYTES || self.bytes > MAX_KEPT_BYTES {
                break;
            }

            let is_small = entry.decompressed_size <= MAX_COMMIT_BYTES as u64;
            let kind =
                entry.header.as_kind().filter(|kind| is_small && matches!(kind, Kind::Commit | Kind::Tree));
            let mut object = flate2::bufread::ZlibDecoder::new(&mut input).take(entry.decompressed_size + 1);
            let mut content = Vec::new();
            let size = match kind {
                Some(_) => object.read_to_end(&mut content)? as u64,
                None => io::copy(&mut object, &mut io::sink())?,
            };
            if size != entry.decompressed_size {
                return Err(malformed("an object does not have its stated size"));
            }

            // A delta has the type of its base.
            let base = match &entry.header {
                Header::OfsDelta { base_distance } => {
                    entry.checked_base_pack_offset(*base_distance).and_then(|at| by_offset.get(&at))
                }
                Header::RefDelta { base_id } => Some(base_id),
                Header::Commit | Header::Tree | Header::Blob | Header::Tag => None,
            };
            let found = match base.and_then(|id| self.objects.get(id)) {
                Some((kind, base)) => {
                    pack.apply_delta(base, &entry, length - input.limit()).map(|it| (*kind, it))
                }
                None => kind.map(|kind| (kind, content)),
            };
            if let Some((kind, mut content)) = found {
                let id = gix_object::compute_hash(pack.hash, kind, &content).map_err(malformed)?;
                content.shrink_to_fit();
                self.bytes += content.len() + OVERHEAD_BYTES;
                by_offset.insert(offset, id);
                self.objects.insert(id, (kind, content));
            }
        }
        Ok(())
    }

    fn content(&self, id: ObjectId, wanted: Kind) -> Option<&[u8]> {
        self.objects.get(&id).filter(|(kind, _)| *kind == wanted).map(|(_, content)| content.as_slice())
    }

    fn root(&self, commit: ObjectId) -> Option<ObjectId> {
        CommitRefIter::from_bytes(self.content(commit, Kind::Commit)?, commit.kind()).tree_id().ok()
    }

    fn directory(&self, tree: Option<ObjectId>) -> Option<Directory> {
        // Git need not send the empty tree.
        let Some(tree) = tree.filter(|id| *id != ObjectId::empty_tree(id.kind())) else {
            return Some(Directory::new());
        };
        let entries = TreeRefIter::from_bytes(self.content(tree, Kind::Tree)?, tree.kind()).entries().ok()?;
        let directory: Directory =
            entries.iter().map(|it| (it.filename.to_vec(), (it.mode, it.oid.to_owned()))).collect();

        // Of two entries with one name, a checkout could take either.
        (directory.len() == entries.len()).then_some(directory)
    }

    /// Returns `None` if a tree is missing, or if the files exceed the limit.
    pub(super) fn changed_files(&self, old: Option<ObjectId>, new: ObjectId) -> Option<Files> {
        let old = match old {
            Some(commit) => Some(self.root(commit)?),
            None => None,
        };
        let (mut files, mut open) = (Files::new(), vec![(String::new(), old, Some(self.root(new)?))]);

        for _ in 0..MAX_DIRECTORIES {
            let Some((parent, old, new)) = open.pop() else { return Some(files) };
            let (old, new) = (self.directory(old)?, self.directory(new)?);
            for name in BTreeSet::from_iter(old.keys().chain(new.keys())) {
                let sides = [old.get(name), new.get(name)];
                if sides[0] == sides[1] {
                    continue;
                }

                // One side can be a file, and the other a directory.
                let path = format!("{parent}{}", str::from_utf8(name).ok()?);
                let [old_tree, new_tree] =
                    sides.map(|it| it.filter(|(mode, _)| mode.is_tree()).map(|it| it.1));
                let [was_file, is_file] = sides.map(|it| it.is_some_and(|(mode, _)| !mode.is_tree()));
                if old_tree != new_tree {
                    open.push((format!("{path}/"), old_tree, new_tree));
                }
                if was_file || is_file {
                    files.insert(path, !is_file);
                }
                if files.len() > MAX_FILES || open.len() > MAX_DIRECTORIES {
                    return None;
                }
            }
        }
        None
    }
}
