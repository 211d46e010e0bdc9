//! An API server with one deployment, which keeps only the fields that the recorded commands write.
use super::{Fake, Fields, Object, fresh, json_response, parts, pick};
use crate::scenarios::{arguments::text, message::Message};
use rand::{RngExt, rngs::StdRng};
use serde_json::{Value, json};

const POINTERS: [(&str, &str); 4] = [
    ("image", "/spec/template/spec/containers/0/image"),
    ("replicas", "/spec/replicas"),
    ("team", "/metadata/labels/team"),
    ("restarted", "/spec/template/metadata/annotations/kubectl.kubernetes.io~1restartedAt"),
];

#[derive(Clone)]
pub(crate) struct Deployment(pub(crate) Object);

impl Default for Deployment {
    fn default() -> Self {
        Self(Object::new(&[("uid", "first"), ("image", "first"), ("replicas", "1")]))
    }
}

fn status(code: u16) -> Message {
    json_response(code, &json!({"apiVersion": "v1", "kind": "Status", "status": "Failure", "code": code}))
}

impl Deployment {
    fn version(&self) -> String {
        (self.0.writes + 1).to_string()
    }

    /// Every write also changes the parts that belong to the control plane.
    fn render(&self, path: &str) -> Value {
        let Object { fields, writes, .. } = &self.0;
        let mut object = json!({
            "apiVersion": "autoscaling/v1", "kind": "Scale",
            "metadata": {"name": "web", "namespace": "prod", "uid": fields["uid"], "resourceVersion": self.version()},
            "spec": {"replicas": fields["replicas"].parse::<u64>().unwrap()},
            "status": {"replicas": writes},
        });
        if path.ends_with("/scale") {
            return object;
        }
        object["apiVersion"] = json!("apps/v1");
        object["kind"] = json!("Deployment");
        object["metadata"]["generation"] = json!(writes);
        object["metadata"]["managedFields"] = json!([{"manager": self.version()}]);
        object["metadata"]["annotations"] = json!({"deployment.kubernetes.io/revision": self.version()});
        object["spec"]["template"] = json!({
            "metadata": {"labels": {"app": "web"}},
            "spec": {"containers": [{"name": "web", "image": fields["image"]}]},
        });
        if let Some(team) = fields.get("team") {
            object["metadata"]["labels"] = json!({"team": team});
        }
        if let Some(time) = fields.get("restarted") {
            object["spec"]["template"]["metadata"]["annotations"] =
                json!({"kubectl.kubernetes.io/restartedAt": time});
        }
        object
    }

    fn get(&self, request: &Message) -> Message {
        let path = parts(request).1;
        let object = (!self.0.fields.is_empty()).then(|| self.render(path));
        let body = if !path.contains("/deployments") {
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "prod", "uid": "prod"}})
        } else if path.contains("/web") && object.is_none() {
            return status(404);
        } else if request.header("accept").is_some_and(|accept| accept.contains("as=Table")) {
            json!({"apiVersion": "meta.k8s.io/v1", "kind": "Table", "rows": []})
        } else if path.contains("/web") {
            object.unwrap()
        } else {
            json!({"apiVersion": "apps/v1", "kind": "DeploymentList", "items": object.as_slice()})
        };
        json_response(200, &body)
    }

    fn create(&mut self) {
        self.0.fields =
            Fields::from([("uid", format!("uid-{}", self.version())), ("replicas", "1".to_owned())]);
    }

    fn write(&mut self, request: &Message) -> Message {
        let ((method, path, _), exists) = (parts(request), !self.0.fields.is_empty());
        let differs =
            |pointer: &str, own: &str| request.select(pointer).is_some_and(|it| it != own.as_bytes());
        let is_apply = request.header("content-type").is_some_and(|it| it.contains("apply-patch"));
        if !exists && (method == "POST" || is_apply) {
            self.create();
        } else if !exists {
            return status(404);
        } else if method == "POST"
            || differs("/metadata/resourceVersion", &self.version())
            || differs("/preconditions/uid", &self.0.fields["uid"])
        {
            return status(409);
        }
        self.0.writes += 1;
        if method == "DELETE" {
            let details = json!({"name": "web", "uid": self.0.fields["uid"]});
            self.0.fields.clear();
            return json_response(200, &json!({"kind": "Status", "status": "Success", "details": details}));
        }
        if method == "PUT" && path.ends_with("/web") {
            self.0.fields.retain(|name, _| *name == "uid");
            self.0.fields.insert("replicas", "1".to_owned());
        }
        self.0
            .fields
            .extend(POINTERS.iter().filter_map(|(name, at)| Some((*name, text(&request.select(at)?)))));
        json_response(if exists { 200 } else { 201 }, &self.render(path))
    }
}

impl Fake for Deployment {
    const PRESET: &'static str = "kubernetes";

    fn serve(&mut self, request: &Message) -> Message {
        match parts(request) {
            ("GET", ..) => self.get(request),
            (.., query) if query.contains("dryRun=All") => self.clone().write(request),
            _ => self.write(request),
        }
    }

    fn write_outside(&mut self, random: &mut StdRng) {
        if self.0.fields.is_empty() || random.random_ratio(1, 12) {
            self.create();
            self.0.fields.insert("image", fresh(random));
        } else if random.random_ratio(1, 12) {
            self.0.fields.clear();
        } else if random.random_ratio(3, 4) {
            self.0.fields.insert(pick(&["image", "replicas", "team"], random), fresh(random));
        }
        self.0.writes += 1;
    }

    fn writes(&self) -> u64 {
        self.0.writes
    }

    fn describe(&self) -> String {
        self.0.describe()
    }
}
