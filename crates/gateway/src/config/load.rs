//! Reading the configuration, and applying defaults.
use super::{
    Auth, Config, ConfigError, Exec, GUESS, Idempotency, Parameter, ParameterType, Route, Upstream,
    VersionSource, Versioning, validate,
};
use ringfence_input::{
    file::{read_config, resolve},
    look_alike::LookAlike,
};
use std::path::{Path, PathBuf};

/// Assumed key retention of a guarded upstream, well below the guard's default.
const GUARD_RETENTION_MS: u64 = 3_600_000;

fn syntax_error(text: &str, error: &toml::de::Error) -> ConfigError {
    if let Some(found) = LookAlike::in_toml_or_json(text) {
        return ConfigError::Syntax { line: found.line, message: found.problem() };
    }

    let before = text.bytes().take(error.span().map_or(0, |span| span.start));
    ConfigError::Syntax {
        line: before.filter(|byte| *byte == b'\n').count() + 1,
        // The parser has no message for a stray carriage return.
        message: match error.message() {
            "" => "invalid character; end each line with LF or CRLF".to_owned(),
            message => message.to_owned(),
        },
    }
}

impl Config {
    /// Reads and validates a configuration. [`crate::check`] also checks its certificates and keys.
    pub(crate) fn read(file: &Path) -> Result<Self, ConfigError> {
        let text = read_config(file).map_err(ConfigError::from);
        text.and_then(|text| Self::from_toml(&text, file.parent().unwrap_or(Path::new(""))))
            .map_err(|error| error.within(file.display()))
    }

    /// Validates the future text of `file`, to which the upstream `name` was added.
    ///
    /// # Errors
    /// If the text is invalid, or another upstream has the same host. Clients would then reach neither by that name.
    pub fn with_new_upstream(text: &str, file: &Path, name: &str) -> Result<Self, ConfigError> {
        let config = Self::from_toml(text, file.parent().unwrap_or(Path::new("")))
            .map_err(|error| error.within(file.display()))?;
        let new = config
            .upstreams
            .get(name)
            .ok_or_else(|| ConfigError::invalid("the file ends inside a value; correct it"))?;
        let host = new.own_host();
        validate::ensure(
            new.hosts.contains(&host),
            &format!("another upstream in {} already serves all of {host}; use that one", file.display()),
        )?;
        new.connector()?;
        Ok(config)
    }

    pub(crate) fn from_toml(text: &str, directory: &Path) -> Result<Self, ConfigError> {
        let mut config: Self = toml::from_str(text).map_err(|error| syntax_error(text, &error))?;
        config.listen = config.listen.replace("localhost:", "127.0.0.1:");
        let guesses = text.lines().zip(1..).filter(|(line, _)| line.trim_start().starts_with(GUESS));
        config.guesses = guesses.map(|(_, number)| number).collect();
        config.spool_dir = config.spool_dir.map(|path| resolve(directory, &path)).transpose()?;
        for upstream in config.upstreams.values_mut() {
            upstream.listen =
                upstream.listen.take().map(|address| address.replace("localhost:", "127.0.0.1:"));
        }
        for path in config.files() {
            *path = resolve(directory, path)?;
        }
        let proxy = config.load_proxy()?;
        for (name, upstream) in &mut config.upstreams {
            upstream.proxy.clone_from(&proxy);
            let within = |error: ConfigError| error.within(format_args!("upstreams.{name}"));
            upstream.auth.iter_mut().try_for_each(|auth| auth.complete(directory)).map_err(within)?;
            upstream.apply_mcp(directory).map_err(within)?;
            upstream.apply_preset(name).map_err(within)?;
            upstream.apply_defaults();
            validate::upstream(name, upstream).map_err(within)?;
        }
        validate::listener(&config)?;
        config.apply_default_hosts();
        config.pair_repositories();
        Ok(config)
    }

    /// Returns the outbound proxy, with its password.
    ///
    /// # Errors
    /// If its settings are invalid.
    pub fn load_proxy(&self) -> Result<Option<ringfence_connect::Proxy>, ConfigError> {
        self.proxy.as_ref().map(|settings| settings.load().map_err(ConfigError::invalid)).transpose()
    }

    pub(crate) fn files(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        let upstreams = self.upstreams.values_mut().flat_map(|upstream| {
            let of_program = upstream.mcp.iter_mut().flat_map(|mcp| mcp.secret_files.values_mut());
            upstream.auth.iter_mut().flat_map(Auth::files).chain(&mut upstream.ca_file).chain(of_program)
        });
        self.tls
            .iter_mut()
            .flat_map(|tls| [&mut tls.cert_file, &mut tls.key_file])
            .chain(upstreams)
            .chain(self.proxy.iter_mut().flat_map(|proxy| &mut proxy.password_file))
    }
}

impl Upstream {
    pub(crate) fn connector(&self) -> Result<ringfence_connect::Connector, ConfigError> {
        let ca = self.ca_file.as_deref().map(ringfence_input::file::read_pem).transpose();
        if let Some(Auth::Kubeconfig(auth)) = &self.auth {
            let context = auth.load(&self.url)?;
            let connector = ca.and_then(|ca| {
                ringfence_connect::connector_as(
                    context.identity_pem,
                    ca.or(context.ca_pem).as_deref(),
                    self.proxy.as_ref(),
                )
            });
            return connector
                .map_err(|error| ConfigError::from(error).within("the certificates of the context"));
        }
        ca.and_then(|ca| ringfence_connect::connector_via(ca.as_deref(), self.proxy.as_ref())).map_err(
            |error| {
                ConfigError::from(error)
                    .within(self.ca_file.clone().unwrap_or_default().display())
                    .within("`ca_file`")
            },
        )
    }

    fn apply_defaults(&mut self) {
        self.url = self.url.trim().trim_end_matches('/').to_owned();
        for (name, command) in self.commands.clone() {
            self.routes.push(Route {
                method: "POST".into(),
                path: format!("/commands/{name}"),
                resource: command.resource,
                action: command.action.or_else(|| name.parse().ok()),
                description: command.description,
                params: command.params,
                timeout_ms: command.timeout_ms,
                exec: Some(Exec { argv: Some(command.argv), user: command.user }),
                ..Route::default()
            });
        }
        if let Some(any) = self.free_form.clone() {
            self.routes.push(Route {
                method: "POST".into(),
                path: "/exec".into(),
                resource: any.resource,
                action: "exec".parse().ok(),
                params: [("command".into(), Parameter::Typed(ParameterType::String))].into(),
                exec: Some(Exec { argv: None, user: any.user }),
                ..Route::default()
            });
        }
        if self.guarded {
            self.version
                .get_or_insert_with(|| Versioning { source: VersionSource::Header, ..Versioning::default() });
            self.idempotency.get_or_insert_with(|| Idempotency {
                header: "idempotency-key".into(),
                retention_ms: GUARD_RETENTION_MS,
                forward: None,
            });
        }
        self.apply_transparent_defaults();
        for route in &mut self.routes {
            route.method.make_ascii_uppercase();
            route.query.extend_from_slice(&self.query);
            route.headers.extend_from_slice(&self.headers);
            route.hide.extend_from_slice(&self.hide);
            route.headers.iter_mut().for_each(|name| name.make_ascii_lowercase());
            route.version = route.version.take().or_else(|| self.version.clone());
            route.idempotency = route.idempotency.take().or_else(|| self.idempotency.clone());
            route.timeout_ms = route.timeout_ms.or(self.timeout_ms);
            if route.is_read() && route.action.is_none() {
                route.action = "read".parse().ok();
            }
            if route.exec.is_some() {
                route.show = Some(route.params.keys().map(|name| format!("/{name}")).collect());
            }
        }
    }
}
