//! The AWS CLI, rclone, boto3 and polars.
use super::{Exchange, objects::Store, substitute, swap};
use crate::scenarios::{
    interleavings::{
        fakes::{
            Object, fresh, parts,
            s3::{Bucket, KEYS, key_index},
        },
        oracle::{
            Limit,
            held_reads::{Effect, Sight, Source},
        },
        recording::Command,
    },
    message::Message,
};
use rand::rngs::StdRng;

const READ: &str = "aws s3 cp s3://bucket/site/a -";

impl<const ENFORCES_CONDITIONS: bool> Store for Bucket<ENFORCES_CONDITIONS> {
    const READS: &'static [&'static str] = &[
        READ,
        "aws s3 cp s3://bucket/large large",
        "aws s3 sync s3://bucket/site empty",
        "aws s3 ls s3://bucket/site/",
        "rclone copyto s3:bucket/site/a b",
        "boto3 get_object",
        "polars read_parquet",
    ];
    const WRITES: &'static [&'static str] = &[
        "aws s3 cp site/a s3://bucket/site/a",
        "aws s3 cp large s3://bucket/large",
        "aws s3 cp s3://bucket/site/a s3://bucket/site/b",
        "aws s3 mv s3://bucket/site/a s3://bucket/site/b",
        "aws s3 sync site s3://bucket/site",
        "aws s3 sync --delete site s3://bucket/site",
        "aws s3 rm s3://bucket/site/a",
        "aws s3 rm --recursive s3://bucket/site",
        "rclone copyto site/a s3:bucket/site/a",
        "rclone moveto s3:bucket/site/a s3:bucket/site/c",
        "rclone sync site s3:bucket/site",
        "rclone deletefile s3:bucket/site/a",
        "boto3 put_object",
        "boto3 delete_objects",
        "polars write_parquet",
    ];
    const FIELDS: &'static [&'static str] = &["content"];

    fn objects(&self) -> &[Object] {
        &self.objects
    }

    fn fill(command: &Command, request: &mut Message, random: &mut StdRng) -> bool {
        for (recorded, key) in [("large", KEYS[0]), ("small.parquet", KEYS[0]), ("site/c", KEYS[1])] {
            substitute(request, recorded, key);
        }
        if command.is_swapped {
            swap(request, KEYS);
        }
        substitute(request, "\"ETAG\"", &command.last_response.header("etag").unwrap_or_default());
        substitute(request, "UPLOAD", &command.id.to_string());
        if parts(request).0 == "PUT" && request.header("x-amz-copy-source").is_none() {
            request.body = fresh(random).into();
        }
        request.default_header("User-Agent", &format!("{}/1", command.line.split(' ').next().unwrap()));
        true
    }

    fn sight(exchange: &Exchange<'_, Self>, object: usize) -> Option<Sight> {
        let Exchange { command, request, response, before, .. } = exchange;
        let (method, path, _) = parts(request);
        let shows_deletion = Self::READS.contains(&command.line) && before.objects[object].fields.is_empty();
        let is_later_range = response.header("content-range").is_some_and(|it| !it.starts_with("bytes 0-"));
        let is_listing = (method, path) == ("GET", "/bucket");
        let effect = match method {
            _ if response.start == "412" => return None,
            _ if is_listing && shows_deletion => Effect::Uncounted(Limit::SeenInListing),
            _ if is_listing => Effect::Look,
            "PUT" if key_index(&request.header("x-amz-copy-source")?) == Some(object) => Effect::Ambiguous,
            _ if key_index(path) != Some(object) => return None,
            "HEAD" if shows_deletion => Effect::Uncounted(Limit::SeenInHead),
            "HEAD" => Effect::Probe,
            "GET" if is_later_range => Effect::Uncounted(Limit::SeenInRange),
            "GET" => Effect::Read,
            _ => return None,
        };
        let source = if is_listing { Source::S3Listing { second: before.second } } else { Source::Object };
        Some(Sight { effect, source, fields: Self::FIELDS.to_vec() })
    }

    fn read_command(named: &str) -> Option<(&'static str, usize)> {
        Some((READ, KEYS.iter().position(|key| named == READ.replace(KEYS[0], key))?))
    }

    fn pinned(request: &Message) -> &'static [&'static str] {
        // A batch delete is not pinned.
        if ENFORCES_CONDITIONS && parts(request).2 != "delete" { Self::FIELDS } else { &[] }
    }
}
