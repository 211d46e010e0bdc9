//! SSH exec. The account's login shell must be a POSIX shell.
use super::{
    Attempt, Context, Sent,
    error::{
        SendError::{self, MaybeSent, NotSent},
        UpstreamError,
    },
};
use crate::{
    config::{ConfigError, Upstream, read_secret},
    response::{Buffered, MASKED_HEADER},
    syntax::headers::set,
};
use http::{HeaderMap, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use ringfence_connect::Transport;
use ringfence_protocol::gateway::AttemptOutcome;
use russh::{
    Channel, ChannelMsg, Sig,
    client::{self, Handle, Msg},
    keys::{PrivateKey, PrivateKeyWithHashAlg, PublicKey, PublicKeyOrCertificate, decode_secret_key},
};
use std::{
    path::{Path, PathBuf},
    pin::pin,
    sync::Arc,
    time::Duration,
};
use tokio::time::timeout_at;
use tower::ServiceExt;

/// Time for the command to exit after the TERM that its timeout causes.
const EXIT_GRACE: Duration = Duration::from_secs(1);

pub(crate) struct Ssh {
    address: Uri,
    transport: Transport,
    host_key: PublicKey,
    key_file: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SshError {
    #[error(transparent)]
    Protocol(#[from] russh::Error),
    #[error("the host key differs from `host_key`; verify the new key before updating the configuration")]
    HostKey,
    #[error("`auth.secret_file` must be an Ed25519 or ECDSA private key without a passphrase")]
    PrivateKey,
    #[error("the URL has no user")]
    NoUser,
    #[error("the host rejected the key for user `{0}`")]
    KeyRejected(String),
    #[error("the host refused to run the command")]
    CommandRefused,
    #[error("the command did not exit and close its output")]
    Unfinished,
}

struct PinnedKey(PublicKey);

impl client::Handler for PinnedKey {
    type Error = SshError;

    async fn check_server_key(&mut self, presented: &PublicKeyOrCertificate) -> Result<bool, SshError> {
        if matches!(presented, PublicKeyOrCertificate::PublicKey { key, .. } if key.key_data() == self.0.key_data())
        {
            return Ok(true);
        }
        Err(SshError::HostKey)
    }
}

fn private_key(text: &str) -> Result<PrivateKey, SshError> {
    decode_secret_key(text, None).ok().filter(|key| !key.algorithm().is_rsa()).ok_or(SshError::PrivateKey)
}

impl Ssh {
    pub(super) fn new(upstream: &Upstream, key_file: &Path) -> Result<Self, ConfigError> {
        let url: Uri = upstream.url.parse().map_err(|_| ConfigError::invalid("`url` is not a valid URL"))?;
        url.authority()
            .and_then(|authority| authority.as_str().split_once('@'))
            .filter(|(user, _)| !user.contains(':'))
            .ok_or(ConfigError::invalid("write `url` as ssh://user@host[:port]"))?;
        // The output of ssh-keyscan starts with the host name.
        let line = upstream.host_key.as_deref().unwrap_or_default().trim();
        let host_key = PublicKey::from_openssh(line)
            .ok()
            .or_else(|| PublicKey::from_openssh(line.split_once(' ')?.1).ok())
            .filter(|key| !key.algorithm().is_rsa());
        let host_key = host_key.ok_or(ConfigError::invalid(
            "set `host_key` to the host's Ed25519 or ECDSA key, such as /etc/ssh/ssh_host_ed25519_key.pub",
        ))?;
        private_key(&read_secret(key_file)?).map_err(|error| ConfigError::invalid(error.to_string()))?;
        let address = format!("ssh://{}:{}", url.host().unwrap_or_default(), url.port_u16().unwrap_or(22));
        Ok(Self {
            address: address.parse().map_err(|_| ConfigError::invalid("`url` is not a valid URL"))?,
            transport: Transport::new(upstream.proxy.as_ref()),
            host_key,
            key_file: key_file.to_owned(),
        })
    }

    pub(super) async fn connect(
        &self,
        context: Context<'_>,
        command: String,
    ) -> Result<Session, UpstreamError> {
        let text = read_secret(&self.key_file)?;
        text.lines()
            .filter(|line| !line.starts_with("-----") && line.len() > 32)
            .for_each(|line| context.secrets.add(line));
        let key = PrivateKeyWithHashAlg::new(Arc::new(private_key(&text)?), None);
        let mut config = client::Config::default();
        config.keepalive_interval = Some(Duration::from_secs(15));
        config.preferred.key.to_mut().sort_by_key(|algorithm| *algorithm != self.host_key.algorithm());
        let stream =
            self.transport.clone().oneshot(self.address.clone()).await.map_err(UpstreamError::Connect)?;
        let mut handle =
            client::connect_stream(Arc::new(config), TokioIo::new(stream), PinnedKey(self.host_key.clone()))
                .await?;
        let (user, _) = context.call.upstream.ssh_destination(context.call.route).ok_or(SshError::NoUser)?;
        if !handle.authenticate_publickey(user.clone(), key).await.map_err(SshError::from)?.success() {
            return Err(SshError::KeyRejected(user.to_string()).into());
        }
        let channel = handle.channel_open_session().await.map_err(SshError::from)?;
        Ok(Session { channel, _handle: handle, command })
    }
}

/// An authenticated channel for one command.
pub(crate) struct Session {
    _handle: Handle<PinnedKey>,
    channel: Channel<Msg>,
    command: String,
}

impl Session {
    pub(super) async fn exec(mut self, context: Context<'_>, attempt: &Attempt) -> Result<Sent, SendError> {
        // In the command line, because sshd silently drops variables that it is not configured to accept.
        let Attempt { operation, executor, fence, deadline, .. } = attempt;
        let command = format!(
            "exec env RINGFENCE_RUN={} RINGFENCE_OPERATION={operation} RINGFENCE_FENCE={fence} {}",
            executor.run, self.command
        );
        self.channel.exec(true, command).await.map_err(|error| MaybeSent(SshError::from(error).into()))?;
        self.channel.eof().await.ok();
        let mut must_stop = pin!(timeout_at(*deadline, context.cluster.lease_ended(executor.lease)));
        let (mut output, mut bytes, mut exit, mut is_stopping, mut is_complete) =
            ([Vec::new(), Vec::new()], 0, None, false, false);
        while tokio::time::Instant::now() < *deadline + EXIT_GRACE {
            let message = tokio::select! {
                _ = &mut must_stop, if !is_stopping => {
                    is_stopping = true;
                    self.channel.signal(Sig::TERM).await.ok();
                    continue;
                }
                message = timeout_at(*deadline + EXIT_GRACE, self.channel.wait()) => message,
            };
            let (stream, data) = match message {
                Ok(Some(ChannelMsg::Data { data })) => (0, data),
                Ok(Some(ChannelMsg::ExtendedData { data, .. })) => (1, data),
                Ok(Some(ChannelMsg::Failure)) => return Err(NotSent(SshError::CommandRefused.into())),
                Ok(Some(ChannelMsg::ExitStatus { exit_status })) => {
                    exit = Some(exit_status);
                    continue;
                }
                Ok(Some(other)) => {
                    is_complete |= matches!(other, ChannelMsg::Eof);
                    continue;
                }
                Ok(None) | Err(_) => break,
            };
            bytes += data.len();
            if bytes <= context.limits.buffered_bytes() {
                output[stream].extend_from_slice(&data);
            }
        }
        // While the output is still open, a child of the command may still be writing.
        let exit = exit.filter(|_| is_complete).ok_or(MaybeSent(SshError::Unfinished.into()))?;
        let (mask, mut headers) = (context.secrets.mask(), HeaderMap::new());
        let [stdout, stderr] = output.map(|bytes| {
            let masked = mask.apply(&bytes).inspect(|_| set(&mut headers, MASKED_HEADER, &true));
            String::from_utf8_lossy(&masked.unwrap_or(bytes)).into_owned()
        });
        let body = serde_json::json!({"exit_status": exit, "stdout": stdout, "stderr": stderr});
        let (outcome, status) = if exit == 0 {
            (AttemptOutcome::Succeeded, StatusCode::OK)
        } else {
            (AttemptOutcome::Failed, StatusCode::UNPROCESSABLE_ENTITY)
        };
        set(&mut headers, "content-type", "application/json");
        let body = (bytes <= context.limits.buffered_bytes()).then(|| body.to_string().into());
        Ok(Sent { outcome, response: Some(Buffered::new(status, headers, body)) })
    }
}
