//! Handler for `/v1/cluster/health`.
use crate::raft::HealthProblem;
use crate::{
    clock,
    http::{
        app::App,
        extract::call::Call,
        response::{ApiError, ApiResponse},
    },
};
use ringfence_core::Actor;
use ringfence_protocol::Timestamp;
use ringfence_protocol::api::{ClusterDiagnosis, ClusterHealth, TableUsage};
use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};
use tokio::{sync::OnceCell, time::timeout};
use utoipa::openapi::{ArrayBuilder, ObjectBuilder, Ref, RefOr, Schema, Type};

/// Time for which requests share one query of the peers.
const MAX_AGE: Duration = Duration::from_secs(1);
/// Timeout for the read that shows a quorum.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(1);

/// [`ClusterDiagnosis`], with the problems that the node has found and the cluster's time.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub(crate) struct HealthResponse {
    #[serde(flatten)]
    pub(crate) diagnosis: ClusterDiagnosis,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) problems: Vec<HealthProblem>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_gateways: bool,
    pub(crate) time: Timestamp,
    #[serde(skip)]
    clock_offset_ms: i64,
}

impl utoipa::PartialSchema for HealthResponse {
    fn schema() -> RefOr<Schema> {
        let mut schema = ClusterDiagnosis::schema();
        if let RefOr::T(Schema::Object(object)) = &mut schema {
            let problems = ArrayBuilder::new().items(Ref::from_schema_name("HealthProblem")).description(
                Some("The problems of links, clocks, certificates, gateways, operations and backups."),
            );
            let time = ObjectBuilder::new()
                .schema_type(Type::String)
                .description(Some("The median of the members' clocks, in RFC 3339."));
            let has_gateways = ObjectBuilder::new().schema_type(Type::Boolean).description(Some(
                "Whether a gateway has reported in the last 10 minutes. Omitted if none has.",
            ));
            object.properties.extend([
                ("problems".into(), problems.into()),
                ("has_gateways".into(), has_gateways.into()),
                ("time".into(), time.into()),
            ]);
        }
        schema
    }
}

impl utoipa::ToSchema for HealthResponse {
    fn name() -> std::borrow::Cow<'static, str> {
        ClusterDiagnosis::name()
    }

    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        ClusterDiagnosis::schemas(schemas);
        schemas.push((HealthProblem::name().into(), <HealthProblem as utoipa::PartialSchema>::schema()));
    }
}

/// The latest query and its start time.
#[derive(Debug, Default)]
pub(crate) struct HealthCache(Mutex<Option<(Instant, Arc<OnceCell<HealthResponse>>)>>);

impl HealthCache {
    fn current(&self) -> Arc<OnceCell<HealthResponse>> {
        let mut latest = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        latest.take_if(|(started, _)| clock::since(*started) > MAX_AGE);
        Arc::clone(&latest.get_or_insert_with(|| (clock::monotonic(), Arc::default())).1)
    }
}

/// Get the lag, disk, version and certificate expiry of every member, and the cluster's capacity.
///
/// It also reports settings that differ between nodes, the deliveries of webhooks, and other problems that need an operator.
///
/// Works without a leader. The result is cached for one second. If `metrics.require_token` is set, only the
/// operator gets `disk` and `capacity`.
#[utoipa::path(get, path = "/v1/cluster/health", operation_id = "get_cluster_health", tag = "cluster",
    responses((status = 200, body = HealthResponse, description = "The health as seen by this node.")))]
pub(crate) async fn show(call: Call) -> Result<ApiResponse<HealthResponse>, ApiError> {
    let mut response = call.app.health.current().get_or_init(|| query(&call.app)).await.clone();
    response.time =
        Timestamp::from_unix_ms(clock::wall().unix_ms().saturating_add_signed(response.clock_offset_ms));
    if call.actor() != Actor::Operator {
        let HealthResponse { diagnosis, problems, .. } = &mut response;
        // A run may not read about the rest of its tenant.
        let tenant = call
            .app
            .consensus
            .read(|state, _| state.subject(&call.actor()).ok()?.tenant)
            .filter(|_| !matches!(call.actor(), Actor::Run(_)));
        problems.retain(|problem| problem.tenant.is_none() || problem.tenant == tenant);
        problems.iter_mut().for_each(|problem| problem.detail = None);
        diagnosis.webhooks.iter_mut().for_each(|webhook| webhook.error = None);
        if call.app.metrics_need_token {
            diagnosis.health.capacity.clear();
            diagnosis.health.nodes.iter_mut().for_each(|node| node.disk = None);
        }
    }
    Ok(ApiResponse::ok(response, call.app.consensus.read(|_, index| index)))
}

async fn query(app: &App) -> HealthResponse {
    let quorum = matches!(
        timeout(QUORUM_TIMEOUT + app.consensus.round_trips(3), app.consensus.read_point()).await,
        Ok(Ok(_))
    );
    let members = app.consensus.member_health().await;
    let status = app.consensus.status();
    let (feature_level, tables) = app.consensus.read(|state, _| (state.level(), state.table_usage()));
    let capacity =
        tables.map(|(table, used, limit)| TableUsage { table: table.to_owned(), used, limit }).into();
    let health = ClusterHealth {
        node: status.node,
        leader: status.leader,
        term: status.term,
        feature_level,
        quorum,
        nodes: members.nodes,
        capacity,
    };
    let diagnosis = ClusterDiagnosis {
        health,
        differing_settings: members.differing_settings,
        webhooks: members.webhooks,
    };
    HealthResponse {
        diagnosis,
        problems: members.problems,
        has_gateways: members.has_gateways,
        time: clock::wall(),
        clock_offset_ms: members.clock_offset_ms,
    }
}
