//! The table of roles and permissions, shared by `apply`, the HTTP routes and the OpenAPI document.
use ringfence_protocol::{
    Role,
    refusal::{Detail, Violation},
};

/// The kind of caller, for permission checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Caller {
    /// The holder of a role token.
    Role(Role),
    /// A run with its own credential.
    Run,
    /// A gateway token.
    Gateway,
}

impl Caller {
    /// All kinds of caller.
    pub const ALL: [Self; 9] = [
        Self::Role(Role::Operator),
        Self::Role(Role::Admin),
        Self::Role(Role::Orchestrator),
        Self::Role(Role::Worker),
        Self::Role(Role::Target),
        Self::Role(Role::Approver),
        Self::Role(Role::Auditor),
        Self::Run,
        Self::Gateway,
    ];

    /// Returns the name used in the OpenAPI document.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Role(role) => role.as_str(),
            Self::Run => "run",
            Self::Gateway => "gateway",
        }
    }
}

/// A permission that a request can require.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Permission {
    /// Create runs, and assign jobs.
    CreateRun,
    /// Take and continue the jobs that are meant for the caller.
    TakeJob,
    /// End a run. A run can end itself, an orchestrator the runs it created, a worker the jobs that are meant for it,
    /// and an admin any run.
    EndRun,
    /// Revoke a run. An orchestrator can revoke the runs it created, a worker the jobs that are meant for it, and an
    /// admin any run.
    RevokeRun,
    /// Extend a run or a job. An orchestrator can extend those it created, and an admin any.
    ExtendRun,
    /// Acquire, renew, release and cancel leases. A run manages its own; an orchestrator or a break-glass
    /// admin manages those of runs it created.
    HoldLease,
    /// Poll the waits of the caller's runs and jobs.
    PollWaits,
    /// Acquire a lease in an emergency, ending all conflicting leases.
    BreakGlass,
    /// Revoke a lease. An orchestrator can revoke the leases of runs it created, and an admin any lease.
    RevokeLease,
    /// Read the tenant's runs, leases, resources, operations, approvals and policies.
    ReadTenant,
    /// Check jobs for conflicts with each other and with held leases.
    Plan,
    /// Create, list and revoke tokens.
    ManageTokens,
    /// Create and start operations, and report their outcomes.
    Operate,
    /// Cancel an operation before it starts. A principal can cancel its own operations, and an admin any
    /// operation.
    CancelOperation,
    /// Resolve an operation's unknown outcome with evidence. A worker can resolve only what its own attempt executed.
    Resolve,
    /// Decide that a step of a job is done, or is to run again.
    ResolveStep,
    /// Approve or deny operations, and create allowances.
    Approve,
    /// Replace the tenant's policies.
    ManagePolicies,
    /// Verify grants.
    Verify,
    /// Subscribe to the tenant's fence stream.
    FollowFences,
    /// Add a target's receipts to the audit journal.
    AddReceipt,
    /// Read the audit journal of the tenant.
    ReadAudit,
    /// Read a run's audit records. A run can read its own, an orchestrator those of runs it created, and an
    /// auditor those of any run.
    ReadRunJournal,
    /// Read the cluster status.
    ReadCluster,
    /// Change membership, transfer leadership and take backups, and export the audit journal of all tenants.
    ManageCluster,
    /// Read metrics when they require authentication.
    ReadMetrics,
    /// Execute operations on behalf of runs.
    UseGateway,
    /// Begin and lift a freeze.
    Freeze,
    /// Create, read and end sessions.
    SignIn,
    /// List the tenant's gateway replicas. Only an auditor sees their rejections.
    ListGateways,
}

impl Permission {
    /// Describes the denial of this permission to `caller`, naming the roles that have it.
    #[must_use]
    pub fn denial(self, caller: Caller) -> Detail {
        let roles = Caller::ALL.into_iter().filter(|role| self.is_granted_to(*role));
        Violation::WrongRole(roles.map(|role| role.as_str().into()).collect(), caller.as_str().into()).into()
    }

    /// Returns whether this kind of caller has the permission. Ownership of runs and leases is checked
    /// separately.
    #[must_use]
    pub const fn is_granted_to(self, caller: Caller) -> bool {
        use Caller::{Role as Of, Run};
        match self {
            Self::CreateRun => matches!(caller, Of(Role::Orchestrator)),
            Self::Plan => matches!(caller, Run | Of(Role::Orchestrator)),
            Self::TakeJob => matches!(caller, Of(Role::Orchestrator | Role::Worker)),
            Self::EndRun | Self::PollWaits => {
                matches!(caller, Run | Of(Role::Orchestrator | Role::Worker | Role::Admin))
            }
            Self::RevokeRun => matches!(caller, Of(Role::Orchestrator | Role::Worker | Role::Admin)),
            Self::ExtendRun => matches!(caller, Of(Role::Orchestrator | Role::Admin)),
            Self::HoldLease => matches!(caller, Run | Of(Role::Orchestrator | Role::Admin)),
            Self::BreakGlass => matches!(caller, Of(Role::Admin)),
            Self::RevokeLease => matches!(caller, Of(Role::Orchestrator | Role::Admin)),
            Self::ReadTenant => !matches!(caller, Of(Role::Operator) | Caller::Gateway),
            Self::ManageTokens => matches!(caller, Of(Role::Operator | Role::Admin)),
            Self::Operate => matches!(caller, Run | Of(Role::Orchestrator)),
            Self::CancelOperation => matches!(caller, Run | Of(Role::Orchestrator | Role::Admin)),
            Self::Resolve => matches!(caller, Of(Role::Orchestrator | Role::Worker | Role::Approver)),
            Self::ResolveStep => matches!(caller, Of(Role::Orchestrator | Role::Approver)),
            Self::Approve => matches!(caller, Of(Role::Approver)),
            Self::ManagePolicies => matches!(caller, Of(Role::Admin)),
            Self::Verify | Self::FollowFences | Self::AddReceipt => matches!(caller, Of(Role::Target)),
            Self::ReadAudit => matches!(caller, Of(Role::Auditor)),
            Self::ReadRunJournal => matches!(caller, Run | Of(Role::Orchestrator | Role::Auditor)),
            Self::ReadCluster => true,
            Self::ListGateways => matches!(caller, Of(Role::Admin | Role::Auditor)),
            Self::SignIn => matches!(caller, Of(role) if !matches!(role, Role::Worker)),
            Self::UseGateway => matches!(caller, Caller::Gateway),
            Self::Freeze => matches!(caller, Of(Role::Admin | Role::Approver)),
            Self::ManageCluster | Self::ReadMetrics => matches!(caller, Of(Role::Operator)),
        }
    }
}
