//! `ringfence ui`: prints a one-time sign-in link for the web console.
use crate::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    output,
    show::{Output, print_result},
};
use clap::Args;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use ringfence_client::{Call, Client};
use ringfence_protocol::{
    Role,
    api::{CreateSession, Session},
};
use std::process::ExitCode;

const PEOPLE: [Role; 3] = [Role::Approver, Role::Auditor, Role::Admin];

/// Print a one-time link that signs in to the web console.
///
/// The link works once, within 10 minutes, and gives the role of the token. With RINGFENCE_DIR and no --token
/// or --role, it gives the approver, auditor and admin roles.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence ui
  ringfence ui --page /ui/leases")]
pub(crate) struct UiArgs {
    /// Page to open after signing in. Default: the inbox.
    #[arg(long, value_name = "PATH", value_parser = page)]
    page: Option<String>,
}

fn page(path: &str) -> Result<String, &'static str> {
    let is_page = path == "/ui" || path.starts_with("/ui/");
    is_page.then(|| path.to_owned()).ok_or("expected a path of the console, such as /ui/leases")
}

pub(crate) async fn run(args: UiArgs, target: &ConnectionArgs, how: Output) -> Result<ExitCode, Failure> {
    let role = target.available_role(&[&PEOPLE[..], &Role::ALL[..]].concat());
    let others = PEOPLE.into_iter().filter(|other| target.role.is_none() && *other != role);
    let further = others.filter_map(|other| target.stored_token(other).ok().flatten()).collect();
    let session = create_code(&target.client(role)?, further).await?;
    let url = link(&target.console_url().await?, &session, args.page.as_deref());
    let result = serde_json::json!({"url": url, "roles": session.roles, "expires_at": session.expires_at});
    print_result(how, &result, || url.clone())?;
    let roles: Vec<_> = session.roles.iter().map(|role| role.as_str()).collect();
    output::note(&format!(
        "The link signs in as {}. It works once, until {}.",
        roles.join(", "),
        session.expires_at
    ));
    Ok(ExitCode::SUCCESS)
}

/// Creates a one-time code. It has the roles of the client's token and of `further` tokens.
pub(crate) async fn create_code(client: &Client, further: Vec<String>) -> Result<Session, Failure> {
    let mut request = CreateSession::default();
    request.link = true;
    request.tokens = further;
    // A retry only creates a further code.
    Ok(client.ask(Call::idempotent_post("/v1/sessions", &request)).await?.body)
}

/// Returns the sign-in link. The code is in the fragment, which reaches no log and no link preview.
pub(crate) fn link(node: &str, code: &Session, page: Option<&str>) -> String {
    let next = page.map(|page| format!("?next={}", utf8_percent_encode(page, NON_ALPHANUMERIC)));
    let (node, code) = (node.trim_end_matches('/'), code.secret.as_deref().unwrap_or_default());
    format!("{node}/ui/sign-in{}#code={code}", next.unwrap_or_default())
}
