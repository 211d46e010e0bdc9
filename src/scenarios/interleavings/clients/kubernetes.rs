//! kubectl.
use super::{Exchange, objects::Store, substitute};
use crate::scenarios::{
    arguments::text,
    interleavings::{
        fakes::{Object, fresh, kubernetes::Deployment, parts},
        oracle::{
            Limit,
            held_reads::{Effect, Sight, Source},
        },
        recording::Command,
    },
    message::Message,
};
use rand::{RngExt, rngs::StdRng};
use std::slice;

const READ: &str = "kubectl get deployment web -o yaml";
const EDIT: &str = "kubectl edit deployment web";
const LIST: &str = "kubectl get deployments -o yaml";
const TABLES: [&str; 2] = ["kubectl get deployment web", "kubectl get deployments"];

impl Store for Deployment {
    const READS: &'static [&'static str] =
        &[READ, READ, READ, LIST, TABLES[0], TABLES[1], "kubectl diff -f v1.yaml"];
    const WRITES: &'static [&'static str] = &[
        EDIT,
        "kubectl apply -f v1.yaml",
        "kubectl apply -f v2.yaml",
        "kubectl apply --server-side --force-conflicts -f v2.yaml",
        "kubectl replace -f v2.yaml",
        "kubectl replace --force -f v2.yaml",
        r#"kubectl patch deployment web -p '{"spec":{"replicas":3}}'"#,
        "kubectl scale deployment web --replicas=3",
        "kubectl scale deployment web --current-replicas=1 --replicas=3",
        "kubectl set image deployment/web web=images.test/web:v2",
        "kubectl label deployment web team=a",
        "kubectl rollout restart deployment/web",
        "kubectl delete deployment web",
    ];
    /// The time of a restart is not work that could be lost.
    const FIELDS: &'static [&'static str] = &["uid", "image", "replicas", "team"];

    fn objects(&self) -> &[Object] {
        slice::from_ref(&self.0)
    }

    fn fill(command: &Command, request: &mut Message, random: &mut StdRng) -> bool {
        for (placeholder, pointer) in [("VERSION", "/metadata/resourceVersion"), ("UID", "/metadata/uid")] {
            substitute(
                request,
                placeholder,
                &text(&command.last_response.select(pointer).unwrap_or_default()),
            );
        }
        // The other writes keep their recorded values, so that some repeat an earlier one or alter nothing.
        if random.random_ratio(4, 5) {
            let value = fresh(random);
            for recorded in ["images.test/web:v1", "images.test/web:v2", "2000-01-01T00:00:00Z"] {
                substitute(request, recorded, &value);
            }
            substitute(request, "\"replicas\":3", &format!("\"replicas\":{value}"));
            substitute(request, "\"team\":\"a\"", &format!("\"team\":\"{value}\""));
        }
        // kubectl reads the namespace, and goes on to create the deployment, only if that is missing.
        !request.start.ends_with("/prod") || command.last_response.start == "404"
    }

    fn sight(exchange: &Exchange<'_, Self>, _: usize) -> Option<Sight> {
        let (method, path, _) = parts(&exchange.request);
        let (effect, source) = match exchange.command.line {
            _ if !matches!(method, "GET" | "DELETE") || !path.contains("/deployments") => return None,
            READ | EDIT => (Effect::Read, Source::Object),
            LIST => (Effect::Uncounted(Limit::SeenInListing), Source::KubernetesList),
            // A change of one field is never a heartbeat.
            line if matches!(line.split(' ').nth(1), Some("set" | "scale" | "rollout")) => {
                (Effect::Look, Source::Object)
            }
            line if !TABLES.contains(&line) => (Effect::Probe, Source::Object),
            _ if exchange.before.0.fields.is_empty() => {
                (Effect::Uncounted(Limit::SeenInListing), Source::KubernetesList)
            }
            _ => (Effect::Look, Source::KubernetesList),
        };
        Some(Sight { effect, source, fields: Self::FIELDS.to_vec() })
    }

    fn read_command(named: &str) -> Option<(&'static str, usize)> {
        let words = ["kubectl ", " get deployments", " web", " -n prod", " -o yaml"];
        words.iter().all(|word| named.contains(word)).then_some((READ, 0))
    }

    fn pinned(request: &Message) -> &'static [&'static str] {
        if parts(request).0 == "DELETE" { &["uid"] } else { &[] }
    }
}
