//! `retry_on_conflict` under a lease, against a scripted service. The job scenarios cover it in a step.
use crate::guarded::{KEY, POSITION, Service, direct_read, lease_and_http, position, response, saved};
use bytes::Bytes;
use http::{Method, Response};
use http_body_util::Full;
use ringfence_client::{ErrorKind, Http, job::JobError};
use ringfence_protocol::{ErrorCode, OperationState, Problem};
use serde_json::json;

type Reply = Option<Response<Full<Bytes>>>;

fn problem(problem: &Problem) -> Response<Full<Bytes>> {
    response(problem.status, ("content-type", "application/problem+json"), json!(problem).to_string())
}

fn rejected(code: ErrorCode) -> Response<Full<Bytes>> {
    problem(&Problem::new(code, "ann changed the price"))
}

fn stale() -> Response<Full<Bytes>> {
    rejected(ErrorCode::StaleVersion)
}

fn list(number: u8) -> Response<Full<Bytes>> {
    response(200, (POSITION, &position(number)), number.to_string())
}

/// Reads, and saves what it has read. It ignores the status of its write.
async fn edit(http: &mut Http, url: &str) -> anyhow::Result<u16> {
    let text = http.get(url).send().await?.text().await?;
    Ok(http.put(url).body(text).send().await?.status().as_u16())
}

/// Runs [`edit`] in a task of its own, which needs a future that is `Send`.
async fn edit_against(script: Vec<Reply>) -> (anyhow::Result<u16>, Service) {
    let service = Service::start(script).await;
    let ((lease, mut http), url) = (lease_and_http().await, service.url.clone());
    let call = async move { lease.retry_on_conflict(&mut http, async |http| edit(http, &url).await).await };
    let mut task = tokio::task::JoinSet::new();
    task.spawn(call);
    (task.join_next().await.unwrap().unwrap(), service)
}

#[tokio::test]
async fn each_invocation_is_a_new_writer_with_its_own_first_read() {
    let script = [list(1), stale(), list(2), rejected(ErrorCode::Busy), direct_read(3), saved()];
    let (result, service) = edit_against(script.map(Some).into()).await;
    assert_eq!(result.unwrap(), 200);

    let (sent, calls, keys) =
        (service.headers(POSITION), service.headers("ringfence-call"), service.headers(KEY));
    assert_eq!(sent[1], format!("{},writer={}", position(1), calls[0]));
    assert_eq!(sent[3], format!("{},writer={}", position(2), calls[2]));
    assert_eq!(sent[5], format!("{0},doc/1={0},reads=checked,writer={1}", position(3), calls[4]));
    assert!(calls[0] != calls[2] && keys[1] != keys[3]);
    assert_eq!(keys[3], keys[5], "a proxy's send of the write can have caused `busy`");
}

#[tokio::test]
async fn a_search_by_post_is_a_read_whether_or_not_it_is_declared() {
    let service =
        Service::start([list(1), list(2), stale(), list(3), list(4), saved()].map(Some).into()).await;
    let ((lease, mut http), url) = (lease_and_http().await, &service.url);

    let call = lease.retry_on_conflict(&mut http, async |http| {
        http.clone().read(Method::POST, url).send().await?;
        http.post(url).send().await?;
        anyhow::Ok(http.put(url).send().await?.error_for_status()?)
    });
    call.await.unwrap();
    assert!(service.headers(POSITION)[5].starts_with(&format!("{},writer=", position(3))));
    assert_eq!(service.headers("ringfence-grant")[..3], ["", "grant", "grant"]);
}

#[tokio::test(start_paused = true)]
async fn the_last_rejection_ends_the_call_although_the_function_ignores_it() {
    for (code, kind) in
        [(ErrorCode::StaleVersion, ErrorKind::Stale), (ErrorCode::Busy, ErrorKind::Unavailable)]
    {
        let (result, service) =
            edit_against((0..32).flat_map(|_| [list(1), rejected(code)]).map(Some).collect()).await;
        let error = result.unwrap_err();
        assert_eq!((ErrorKind::of(&*error), service.headers(KEY).len()), (kind, 64));
        assert!(error.to_string().contains("ann changed the price"), "{error}");
    }
}

#[tokio::test]
async fn a_conflict_is_final_if_the_function_has_read_nothing() {
    let service = Service::start([list(1), stale()].map(Some).into()).await;
    let ((lease, mut http), url) = (lease_and_http().await, &service.url);

    http.get(url).send().await.unwrap();
    let call = lease.retry_on_conflict(&mut http, async |http| anyhow::Ok(http.put(url).send().await?));
    let error = call.await.unwrap_err().to_string();
    assert!(error.contains("has read nothing"), "{error}");
    assert!(service.headers(POSITION)[1].starts_with(&position(1)));
}

#[tokio::test(start_paused = true)]
async fn a_lost_write_is_resent_until_a_response_shows_its_outcome() {
    let of_proxy = response(502, ("content-type", "text/plain"), String::new());
    let unclear = [rejected(ErrorCode::Busy), of_proxy, rejected(ErrorCode::OperationInProgress), saved()];
    let (result, service) =
        edit_against([Some(list(1)), None].into_iter().chain(unclear.map(Some)).collect()).await;
    assert_eq!(result.unwrap(), 200);
    for sent in [service.headers(KEY), service.headers(POSITION)] {
        assert_eq!(sent[1..], vec![sent[1].clone(); 5]);
    }

    let busy = (0..8).map(|_| Some(rejected(ErrorCode::Busy)));
    let (result, service) = edit_against([Some(list(1)), None].into_iter().chain(busy).collect()).await;
    assert_eq!(ErrorKind::of(&*result.unwrap_err()), ErrorKind::OutcomeUnknown);
    assert_eq!(service.headers(KEY).len(), 10);
}

#[tokio::test]
async fn later_invocations_keep_the_key_of_a_send_that_can_still_arrive() {
    let mut used = Problem::new(ErrorCode::FingerprintConflict, "the late send has won");
    used.state = Some(OperationState::Succeeded);
    let mut used = problem(&used);
    used.headers_mut().insert("ringfence-created", r#"["doc/7","*"]"#.parse().unwrap());

    let script = vec![Some(list(1)), None, Some(stale()), Some(list(2)), Some(used)];
    let (result, service) = edit_against(script).await;
    let Ok(JobError::AlreadyWritten(first)) = result.unwrap_err().downcast() else { panic!("another error") };
    assert_eq!(first.created, ["doc/7"]);
    assert_eq!(service.headers(KEY)[4], service.headers(KEY)[1]);
}

#[tokio::test]
async fn only_a_rejected_write_can_be_followed_by_another() {
    let failed = response(500, ("content-type", "text/plain"), String::new());
    for (first, is_sent) in [(saved(), false), (failed, false), (rejected(ErrorCode::InvalidField), true)] {
        let service = Service::start(vec![Some(first), Some(saved())]).await;
        let ((lease, mut http), url) = (lease_and_http().await, &service.url);

        let call = lease.retry_on_conflict(&mut http, async |http| {
            http.put(url).send().await?;
            anyhow::Ok(http.post(url).send().await.is_ok())
        });
        assert_eq!(call.await.unwrap(), is_sent);
        assert_eq!(service.headers(KEY).len(), 1 + usize::from(is_sent));
    }
}

#[tokio::test]
async fn the_function_can_neither_write_through_another_client_nor_nest() {
    let service = Service::start(vec![Some(saved())]).await;
    let ((lease, mut http), url) = (lease_and_http().await, &service.url);
    let outer = http.clone();

    let call = lease.retry_on_conflict(&mut http, async |http| {
        let error = outer.clone().put(url).send().await.unwrap_err();
        assert!(error.to_string().contains("use the client that the function gets"), "{error}");
        assert!(lease.retry_on_conflict(http, async |_| anyhow::Ok(())).await.is_err());
        anyhow::Ok(http.clone())
    });
    let mut leaked = call.await.unwrap();
    leaked.put(url).send().await.unwrap_err();
    http.put(url).send().await.unwrap();
    assert_eq!(service.headers(KEY).len(), 1);
}
