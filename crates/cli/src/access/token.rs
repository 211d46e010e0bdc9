//! `ringfence token`: creates, lists and revokes role tokens.
use crate::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    listing::Listing,
    options::{Key, Paging},
    output,
    show::{Output, show},
};
use clap::Subcommand;
use ringfence_protocol::{
    Name, Role, Tenant, TokenId,
    api::{CreateToken, Token, TokenRole},
};
use std::process::ExitCode;

/// Manage role tokens.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token. Its secret is shown only once.
    #[command(after_help = "Example:
  ringfence token create planner --as orchestrator")]
    Create {
        /// Name of the principal. Tokens with the same role and name authenticate the same principal.
        name: Name,
        /// Role of the token.
        #[arg(long = "as", value_parser = crate::shared::input::flags::any_case::<TokenRole>)]
        role: TokenRole,
        /// Tenant of the token. Required with the operator token. Default: the admin's tenant.
        #[arg(long)]
        tenant: Option<Tenant>,
        #[command(flatten)]
        key: Key,
    },
    /// List tokens.
    List {
        #[command(flatten)]
        paging: Paging,
    },
    /// Revoke a token.
    Delete {
        /// ID of the token to revoke.
        token: TokenId,
    },
}

pub(crate) async fn run(
    command: TokenCommand,
    target: &ConnectionArgs,
    how: Output,
) -> Result<ExitCode, Failure> {
    let client = target.client(target.available_role(&[Role::Admin, Role::Operator]))?;
    match command {
        TokenCommand::Create { name, role, tenant, key } => {
            let created =
                client.api().create_token(&CreateToken::new(name, role, tenant), key.get()?).await?;
            // A script may repeat the command with its key on purpose, so this is not an error.
            if created.body.secret.is_none() {
                output::note(&format!(
                    "warning: this key has already created {0}, and a secret is shown only once; if you do not have \
                     it, run `ringfence token delete {0}`, and create the token again without that key",
                    created.body.id
                ));
            }
            show(how, &created)
        }
        TokenCommand::List { paging } => Listing::new(&client).show::<Token>(paging, how).await,
        TokenCommand::Delete { token } => {
            client.delete_token(token).await?;
            output::note(&format!("{token} is revoked"));
            Ok(ExitCode::SUCCESS)
        }
    }
}
