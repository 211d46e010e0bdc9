//! A git server with two branches, and the wire format that it shares with the clients.
use super::{Fake, fresh, parts, pick, response};
use crate::scenarios::{arguments::text, message::Message};
use flate2::bufread::ZlibDecoder;
use rand::{RngExt, rngs::StdRng};
use std::{
    collections::{BTreeMap, BTreeSet},
    io, iter,
};

pub(crate) const BRANCHES: [&str; 2] = ["refs/heads/main", "refs/heads/topic"];
pub(crate) const NO_COMMIT: &str = "0000000000000000000000000000000000000000";
const EMPTY_TREE: &str = "4b825dc642cb6eb9a060e54bf8d69288fbee4904";

fn sha1(bytes: &[u8]) -> gix_hash::ObjectId {
    let mut hasher = gix_hash::hasher(gix_hash::Kind::Sha1);
    hasher.update(bytes);
    hasher.try_finalize().unwrap()
}

/// Splits a body into its lines and its pack. A flush or a delimiter is kept as its four digits.
pub(crate) fn decode(mut body: &[u8]) -> (Vec<String>, &[u8]) {
    let mut lines = Vec::new();
    while let Some(length) = body.get(..4).and_then(|digits| usize::from_str_radix(&text(digits), 16).ok()) {
        lines.push(text(if length < 4 { &body[..4] } else { &body[4..length] }));
        body = &body[length.max(4)..];
    }
    (lines, body)
}

pub(crate) fn packet(line: impl AsRef<[u8]>) -> Vec<u8> {
    match line.as_ref() {
        special @ (b"0000" | b"0001") => special.into(),
        line => [format!("{:04x}", line.len() + 4).as_bytes(), line].concat(),
    }
}

/// Returns the first word after `keyword` in each line that starts with it.
pub(crate) fn arguments<'a>(lines: &'a [String], keyword: &str) -> Vec<&'a str> {
    lines.iter().filter_map(|line| line.strip_prefix(keyword)?.split_whitespace().next()).collect()
}

/// A repository, on the server or in an agent's directory.
#[derive(Clone)]
pub(crate) struct Repository {
    /// The text of each commit, by its ID.
    pub(crate) commits: BTreeMap<String, String>,
    pub(crate) tips: [String; 2],
    writes: u64,
}

impl Default for Repository {
    fn default() -> Self {
        let mut repository = Self { commits: BTreeMap::new(), tips: Default::default(), writes: 0 };
        let root = repository.commit(NO_COMMIT, "root");
        repository.tips = [repository.commit(&root, "main"), root];
        repository
    }
}

impl Repository {
    fn insert(&mut self, commit: String) -> String {
        let id = sha1(format!("commit {}\0{commit}", commit.len()).as_bytes()).to_string();
        self.commits.insert(id.clone(), commit);
        id
    }

    pub(crate) fn commit(&mut self, parent: &str, message: &str) -> String {
        let parent = if parent == NO_COMMIT { String::new() } else { format!("parent {parent}\n") };
        let person = "A <a@example.test> 1700000000 +0000";
        self.insert(format!("tree {EMPTY_TREE}\n{parent}author {person}\ncommitter {person}\n\n{message}\n"))
    }

    pub(crate) fn parent(&self, id: &str) -> Option<&str> {
        self.commits.get(id)?.lines().find_map(|line| line.strip_prefix("parent "))
    }

    /// Returns the commits that are reachable from `tips` but not from `excluded`. Unknown IDs are ignored.
    pub(crate) fn history(&self, tips: &[&str], excluded: &[&str]) -> BTreeSet<String> {
        let reachable = |tips: &[&str]| -> BTreeSet<String> {
            let known = tips.iter().filter(|tip| self.commits.contains_key(**tip));
            known
                .flat_map(|tip| iter::successors(Some(*tip), |id| self.parent(id)))
                .map(str::to_owned)
                .collect()
        };
        &reachable(tips) - &reachable(excluded)
    }

    pub(crate) fn pack(&self, tips: &[&str], excluded: &[&str]) -> Vec<u8> {
        let ids = self.history(tips, excluded);
        let mut pack = b"PACK\0\0\0\x02".to_vec();
        pack.extend(u32::try_from(ids.len()).unwrap().to_be_bytes());
        for commit in ids.iter().map(|id| self.commits[id].as_bytes()) {
            // The type and the size of each commit fit in two bytes.
            pack.extend([0x90 | (commit.len() & 0xf), commit.len() >> 4].map(|it| u8::try_from(it).unwrap()));
            pack.extend(miniz_oxide::deflate::compress_to_vec_zlib(commit, 1));
        }
        [pack.as_slice(), sha1(&pack).as_bytes()].concat()
    }

    fn receive(&mut self, command: &str, pack: &[u8]) -> Vec<u8> {
        let mut entries = pack.get(12..pack.len().saturating_sub(20)).unwrap_or_default();
        while let Some(compressed) = entries.get(2..) {
            let mut decoder = ZlibDecoder::new(compressed);
            self.insert(io::read_to_string(&mut decoder).unwrap());
            entries = decoder.into_inner();
        }
        let words: Vec<_> = command.split([' ', '\0']).collect();
        let (old, new, name) = (words[0], words[1], words[2]);
        let tip = &mut self.tips[usize::from(name == BRANCHES[1])];
        let result = if tip == old {
            new.clone_into(tip);
            self.writes += 1;
            format!("ok {name}\n")
        } else {
            format!("ng {name} failed to update ref\n")
        };
        let report = [vec![1], packet("unpack ok\n"), packet(result), packet("0000")];
        [packet(report.concat()), packet("0000")].concat()
    }

    fn advertise(&self, prefixes: &[&str], mut capabilities: &str) -> Vec<u8> {
        let mut body = Vec::new();
        for (name, tip) in BRANCHES.iter().zip(&self.tips) {
            if tip != NO_COMMIT && (prefixes.is_empty() || prefixes.iter().any(|it| name.starts_with(it))) {
                body.extend(packet(format!("{tip} {name}{capabilities}\n")));
                capabilities = "";
            }
        }
        [body, packet("0000")].concat()
    }

    fn upload(&self, lines: &[String]) -> Vec<u8> {
        let pack = self.pack(&arguments(lines, "want "), &arguments(lines, "have "));
        let in_band = [packet([&[1], pack.as_slice()].concat()), packet("0000")].concat();
        match lines[0].trim_end() {
            "command=ls-refs" => self.advertise(&arguments(lines, "ref-prefix "), ""),
            "command=fetch" => [packet("packfile\n"), in_band].concat(),
            want => [packet("NAK\n"), if want.contains("side-band") { in_band } else { pack }].concat(),
        }
    }
}

impl Fake for Repository {
    const PRESET: &'static str = "git";

    fn serve(&mut self, request: &Message) -> Message {
        let ((_, path, query), (lines, pack)) = (parts(request), decode(&request.body));
        if let Some(service) = query.strip_prefix("service=") {
            let body = if request.header("git-protocol").is_some() {
                ["version 2\n", "ls-refs\n", "fetch\n", "0000"].map(packet).concat()
            } else {
                [packet(format!("# {query}\n")), packet("0000"), self.advertise(&[], "\0side-band-64k")]
                    .concat()
            };
            return response(200, &format!("application/x-{service}-advertisement"), body);
        }
        let service = path.rsplit('/').next().unwrap();
        let body =
            if service == "git-upload-pack" { self.upload(&lines) } else { self.receive(&lines[0], pack) };
        response(200, &format!("application/x-{service}-result"), body)
    }

    fn write_outside(&mut self, random: &mut StdRng) {
        let branch = pick(&[0, 0, 1], random);
        let tip = self.tips[branch].as_str();
        let parent = self.parent(tip).filter(|_| random.random_ratio(1, 5)).unwrap_or(tip).to_owned();
        self.tips[branch] = self.commit(&parent, &fresh(random));
        self.writes += 1;
    }

    fn writes(&self) -> u64 {
        self.writes
    }

    fn describe(&self) -> String {
        let [main, topic] = self.tips.each_ref().map(|tip| {
            let history = iter::successors(Some(tip.as_str()), |id| self.parent(id));
            history.map(|id| &id[..4]).collect::<Vec<_>>().join(" ")
        });
        format!("main: {main}, topic: {topic}")
    }
}
