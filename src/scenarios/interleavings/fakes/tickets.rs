//! A JSON API that enforces no conditions. Its `ETag` is weak, so the gateway compares members.
use super::{Fake, fresh, json_response, parts};
use crate::scenarios::message::Message;
use rand::{RngExt, rngs::StdRng};
use serde_json::{Value, json};

pub(crate) const ROUTES: &str = r#"
mode = "transparent"
routes = [
  { method = "GET", path = "/tickets", resource = "tickets/all" },
  { method = "POST", path = "/search", resource = "tickets/all", kind = "read" },
  { method = "POST", path = "/tickets", resource = "tickets/all", action = "create", creates = true },
  { method = "GET", path = "/tickets/{id}", resource = "tickets/all/{id}", ignore_members = ["/request"] },
  { method = "PUT", path = "/tickets/{id}", resource = "tickets/all/{id}", action = "put" },
  { method = "PATCH", path = "/tickets/{id}", resource = "tickets/all/{id}", action = "patch" },
]"#;

#[derive(Clone)]
pub(crate) struct Tickets {
    pub(crate) all: Vec<Value>,
    writes: u64,
    requests: u64,
}

impl Default for Tickets {
    fn default() -> Self {
        Self { all: vec![json!({"count": 0, "status": "open"})], writes: 0, requests: 0 }
    }
}

impl Fake for Tickets {
    const PRESET: &'static str = "";

    fn serve(&mut self, request: &Message) -> Message {
        let (method, path, _) = parts(request);
        let body: Value = serde_json::from_slice(&request.body).unwrap_or_default();
        let id = path.strip_prefix("/tickets/").map(|id| id.parse::<usize>().unwrap());
        self.requests += 1;
        self.writes += u64::from(method != "GET" && path != "/search");

        match (method, id) {
            ("POST", None) if path == "/tickets" => {
                self.all.push(body);
                let mut response = json_response(201, &json!(self.all.len() - 1));
                response.default_header("Location", &format!("/tickets/{}", self.all.len() - 1));
                return response;
            }
            (_, None) => return json_response(200, &json!(self.all)),
            ("PUT", Some(id)) => self.all[id] = body,
            ("PATCH", Some(id)) => self.all[id]["status"] = body["status"].clone(),
            (_, Some(_)) => {}
        }

        let mut ticket = self.all[id.unwrap()].clone();
        ticket["request"] = self.requests.into();
        let mut response = json_response(200, &ticket);
        response.default_header("ETag", &format!("W/\"{}\"", self.writes));
        response
    }

    fn write_outside(&mut self, random: &mut StdRng) {
        let id = if random.random() { 0 } else { self.all.len() - 1 };
        if random.random() {
            self.all[id]["status"] = fresh(random).into();
        } else {
            self.all[id]["count"] = (self.all[id]["count"].as_u64().unwrap() + 1).into();
        }
        self.writes += 1;
    }

    fn writes(&self) -> u64 {
        self.writes
    }

    fn describe(&self) -> String {
        json!(self.all).to_string()
    }
}
