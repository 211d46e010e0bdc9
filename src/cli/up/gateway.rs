//! The gateway token of a local cluster, and the gateway of `up --gateway`.
use ringfence_cli::shared::{
    failure::Failure,
    local::{TOKEN_FILE, URL_FILE, write_private},
    output,
};
use ringfence_client::Client;
use ringfence_gateway::Server;
use ringfence_protocol::api::{CreateToken, TokenRole};
use std::path::{Path, PathBuf};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub(super) struct LocalGateway {
    pub(super) config: Option<PathBuf>,
    /// Replaces the `listen` of the configuration.
    pub(super) address: Option<String>,
    stop: CancellationToken,
    task: TaskTracker,
}

impl LocalGateway {
    pub(super) fn new(config: Option<PathBuf>) -> Result<Self, Failure> {
        config.as_deref().map(ringfence_gateway::check).transpose()?;
        Ok(Self { config, address: None, stop: CancellationToken::new(), task: TaskTracker::new() })
    }

    /// Creates the token if necessary, and binds the gateway if one was requested.
    pub(super) async fn bind(&self, dir: &Path, operator: &Client) -> Result<Option<Server>, Failure> {
        let url_file = dir.join(URL_FILE);
        std::fs::remove_file(&url_file).ok();
        match (client(&dir.join(TOKEN_FILE), operator).await, &self.config) {
            (client, Some(config)) => {
                let server = Server::bind_at(config, client?, self.address.as_deref()).await?;
                write_private(&url_file, format!("{}\n", server.public_url()).as_bytes())
                    .map_err(|error| Failure::local(&url_file.display().to_string(), error))?;
                // `exec --confine` protects the configuration and its secrets.
                let path_file = dir.join(ringfence_exec::confine::GATEWAY_PATH_FILE);
                std::path::absolute(config)
                    .and_then(|path| write_private(&path_file, path.as_os_str().as_encoded_bytes()))
                    .map_err(|error| Failure::local(&path_file.display().to_string(), error))?;
                Ok(Some(server))
            }
            (client, None) => {
                if let Err(error) = client {
                    tracing::warn!(%error, "failed to create the gateway token");
                }
                Ok(None)
            }
        }
    }

    pub(super) fn start(&self, server: Server) {
        ringfence_process::service::export_metrics();
        output::announce(&server.announcement());
        self.task.spawn(server.run(self.stop.clone()));
    }

    /// Drains the gateway while the nodes still run.
    pub(super) async fn stop(self) {
        self.stop.cancel();
        self.task.close();
        self.task.wait().await;
    }
}

async fn client(file: &Path, operator: &Client) -> Result<Client, Failure> {
    if let Some(client) =
        ringfence_input::file::read_config(file).ok().and_then(|token| operator.with_token(&token).ok())
        && client.cluster().await.is_ok()
    {
        return Ok(client);
    }
    let request = CreateToken::new(
        "local-gateway".parse().expect("a name"),
        TokenRole::Gateway,
        "default".parse().ok(),
    );
    let created = operator.api().create_token(&request, None).await?;
    let token = created.body.secret.expect("a token created without a key has its secret");
    write_private(file, token.as_bytes())
        .map_err(|error| Failure::local(&file.display().to_string(), error))?;
    operator.with_token(&token).map_err(|error| Failure::local("failed to create the API client", error))
}
