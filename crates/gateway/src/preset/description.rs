//! The constant properties of a protocol.

/// The credential that `gateway add` asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CredentialKind {
    Bearer,
    Basic,
    /// AWS Signature Version 4, with the service's signing name.
    Signed(&'static str),
}

/// The parts of a request that the pointers of an effects table address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EffectInput {
    Query,
    /// The query, in which only the presence of a name matters.
    QueryNames,
    /// The query and the body.
    Body,
    /// The same, for an API whose forms spell an unset value as `0`, `false` or `null`.
    Form,
}

/// Set the first group of fields, and take those of the rest that do not apply from [`Self::DEFAULT`].
#[expect(clippy::struct_excessive_bools, reason = "the properties are independent")]
pub(crate) struct Description {
    /// The usual name of an upstream.
    pub(crate) default_name: &'static str,
    pub(crate) usual_url: &'static str,
    /// The form of a resource ID below the upstream's name, for a comment in new configurations.
    pub(crate) resources: &'static str,
    /// The text of `routes.toml`: defaults, one blank line, and the routes. `{upstream}` stands for the upstream's name.
    pub(crate) routes: &'static str,
    /// The text of `policy.yaml`, under which ordinary work flows and destructive work needs a person.
    pub(crate) policy: &'static str,
    /// The names of the facts that routes can use.
    pub(crate) facts: &'static [&'static str],

    /// The text of `effects.toml`, which lists what else a write changes.
    pub(crate) effects: &'static str,
    pub(crate) effect_input: EffectInput,
    pub(crate) credential: CredentialKind,
    /// The `User-Agent` of the gateway's own requests.
    pub(crate) user_agent: &'static str,
    /// Whether everyone runs their own server, so that `usual_url` is only an example.
    pub(crate) needs_url: bool,
    /// Whether a server usually has a CA of its own.
    pub(crate) has_private_ca: bool,
    /// Whether the URL of `gateway add` is that of one repository on the server.
    pub(crate) is_added_by_repository: bool,
    /// Whether a web page can be the right response to the credential test. Otherwise it is taken for a sign-in form.
    pub(crate) may_serve_pages: bool,
    /// Whether the upstream is an object store: a host name can start with a bucket, and keys have no directories.
    pub(crate) has_buckets: bool,
    /// Whether its resources include the refs of repositories, which another upstream on the same site reaches too.
    pub(crate) has_refs: bool,
    /// Whether the facts can depend on the whole body of any method, and not only of a POST.
    pub(crate) parses_every_body: bool,
    /// Whether a stored configuration can have routes that hide reads which the protocol tracks.
    pub(crate) had_untracked_reads: bool,
    /// Whether the upstream gets the client's own idempotency key by default.
    pub(crate) forwards_keys: bool,
    /// The headers that select an account, if each account has its own keys. Stored keys depend on this list.
    pub(crate) account_headers: &'static [&'static str],
}

impl Description {
    pub(crate) const DEFAULT: Self = Self {
        default_name: "",
        usual_url: "",
        resources: "",
        routes: "",
        policy: "",
        facts: &[],
        effects: "",
        effect_input: EffectInput::Query,
        credential: CredentialKind::Bearer,
        user_agent: "ringfence-gateway",
        needs_url: false,
        has_private_ca: false,
        is_added_by_repository: false,
        may_serve_pages: false,
        has_buckets: false,
        has_refs: false,
        parses_every_body: false,
        had_untracked_reads: false,
        forwards_keys: false,
        account_headers: &[],
    };
}
