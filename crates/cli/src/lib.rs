//! The commands of `ringfence` that need no code of the node. They are internal and have no stable API.
//!
//! Each command has a module in the directory of its group in the help. [`shared`] has what they have in common with
//! each other, and with the commands of the `ringfence` crate.
pub mod access;
mod agents;
pub mod services;
pub mod shared;
mod start;

use access::{approval, audit, freeze, policy, tenant, token};
use agents::{exec, lease, mcp, op, plan, resource, run, watch};
use clap::Subcommand;
use services::{adoption, collide, gateway};
use shared::{
    connection::ConnectionArgs, failure::Failure, report::RetryMode, runtime::runtime, show::Output,
};
use start::{demo, ui};
use std::{
    pin::{Pin, pin},
    process::ExitCode,
};

#[derive(Debug, Subcommand)]
#[expect(missing_docs, reason = "clap would show a doc comment instead of the command's own help")]
#[expect(private_interfaces, reason = "only this crate reads the arguments")]
pub enum Command {
    Demo(demo::args::DemoArgs),
    DemoTarget(demo::target::TargetArgs),
    Ui(ui::UiArgs),
    #[command(hide = true)]
    DemoAgent(demo::AgentArgs),
    #[command(hide = true)]
    DemoFleet(demo::fleet::FleetArgs),
    #[command(hide = true)]
    Supervise(ringfence_exec::process::supervisor::SuperviseArgs),
    Exec(exec::args::ExecArgs),
    #[command(subcommand)]
    Job(agents::job::JobCommand),
    #[command(subcommand)]
    Run(run::RunCommand),
    #[command(subcommand)]
    Lease(lease::LeaseCommand),
    Gateway(gateway::GatewayArgs),
    Plan(plan::PlanArgs),
    #[command(subcommand)]
    Op(op::OpCommand),
    #[command(subcommand)]
    Approval(approval::ApprovalCommand),
    #[command(subcommand)]
    Policy(policy::PolicyCommand),
    Freeze(freeze::FreezeArgs),
    Unfreeze(freeze::UnfreezeArgs),
    Collide(collide::CollideArgs),
    Adoption(adoption::AdoptionArgs),
    Mcp(mcp::McpArgs),
    #[command(subcommand)]
    Resource(resource::ResourceCommand),
    Watch(watch::WatchArgs),
    Why(agents::why::WhyArgs),
    #[command(subcommand)]
    Token(token::TokenCommand),
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    #[command(subcommand)]
    Tenant(tenant::TenantCommand),
}

impl Command {
    /// Returns how to retry this command if its outcome is unknown.
    pub const fn retry_mode(&self) -> RetryMode {
        // The other commands already identify the object that they change, or their key.
        let draws_a_key = matches!(
            self,
            Self::Run(run::RunCommand::Create { .. })
                | Self::Lease(lease::LeaseCommand::Acquire { .. })
                | Self::Approval(approval::ApprovalCommand::Allow { .. })
                | Self::Token(token::TokenCommand::Create { .. })
        );
        if draws_a_key { RetryMode::WithItsKey } else { RetryMode::AsTyped }
    }

    /// Runs the command and returns its exit code.
    pub fn run(self, target: &ConnectionArgs, output: Output) -> Result<ExitCode, Failure> {
        match self {
            Self::Demo(args) => block_on(demo::run(args)),
            Self::Ui(args) => block_on(ui::run(args, target, output)),
            Self::DemoFleet(args) => block_on(demo::fleet::run(args, target)),
            Self::DemoTarget(args) => block_on(demo::target::run(args, target)),
            Self::DemoAgent(args) => block_on(demo::agent(args, target)),
            Self::Supervise(args) => block_on(exec::supervise(args, target)),
            Self::Exec(args) => block_on(exec::run(args.into_job(target)?, target)),
            Self::Job(command) => block_on(agents::job::run(command, target, output)),
            Self::Run(command) => block_on(run::run(command, target, output)),
            Self::Lease(command) => block_on(lease::run(command, target, output)),
            Self::Gateway(args) => block_on(gateway::run(args, target, output)),
            Self::Plan(args) => block_on(plan::run(args, target, output)),
            Self::Op(command) => block_on(op::run(command, target, output)),
            Self::Approval(command) => block_on(approval::run(command, target, output)),
            Self::Policy(command) => block_on(policy::run(command, target, output)),
            Self::Freeze(args) => block_on(freeze::freeze(args, target, output)),
            Self::Unfreeze(args) => block_on(freeze::unfreeze(args, target, output)),
            Self::Collide(args) => block_on(collide::run(args, target, output)),
            Self::Adoption(args) => adoption::run(&args, output),
            Self::Mcp(args) => {
                let runtime = runtime()?;
                let code = runtime.block_on(mcp::run(args, target));
                // A read of standard input cannot be interrupted, and must not delay the exit after a signal.
                runtime.shutdown_background();
                // A host need not read the log of its server.
                ringfence_process::stderr::shorten_exit();
                code
            }
            Self::Watch(args) => block_on(watch::run(args, target, output)),
            Self::Why(args) => block_on(agents::why::run(args, target, output)),
            Self::Token(command) => block_on(token::run(command, target, output)),
            Self::Resource(command) => block_on(resource::run(command, target, output)),
            Self::Audit(command) => block_on(audit::run(command, target, output)),
            Self::Tenant(command) => block_on(tenant::run(command, target, output)),
        }
    }
}

/// Runs a command on a new runtime.
pub fn block_on(work: impl Future<Output = Result<ExitCode, Failure>>) -> Result<ExitCode, Failure> {
    // Without `dyn`, tokio's scheduler would be compiled again for each command.
    let work: Pin<&mut dyn Future<Output = _>> = pin!(work);
    runtime()?.block_on(work)
}
