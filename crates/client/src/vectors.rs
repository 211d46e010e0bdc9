//! Reads the test vectors that the three clients share.
use bytes::Bytes;
use http::Response;
use serde_json::Value;

pub(crate) fn file(name: &str) -> Value {
    serde_json::from_slice(&std::fs::read(format!("../../sdk/vectors/{name}.json")).unwrap()).unwrap()
}

pub(crate) fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

pub(crate) fn response(vector: &Value) -> Response<Bytes> {
    let mut response = Response::builder().status(u16::try_from(vector["status"].as_u64().unwrap()).unwrap());
    for (name, value) in vector["headers"].as_object().into_iter().flatten() {
        response = response.header(name, value.as_str().unwrap());
    }
    response.body(vector.get("body").map(Value::to_string).unwrap_or_default().into()).unwrap()
}
