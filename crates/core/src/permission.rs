//! Who may do what: the one table of roles and rights, for `apply`, the routes and the OpenAPI document.
use alloc::{format, string::String, vec::Vec};
use ringfence_protocol::Role;

/// Who asks, as far as rights go.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Caller {
    /// The holder of a role token.
    Role(Role),
    /// A run with its own credential.
    Run,
}

impl Caller {
    /// All kinds.
    pub const ALL: [Self; 7] = [
        Self::Role(Role::Operator),
        Self::Role(Role::Admin),
        Self::Role(Role::Orchestrator),
        Self::Role(Role::Target),
        Self::Role(Role::Approver),
        Self::Role(Role::Auditor),
        Self::Run,
    ];

    /// The word in the OpenAPI document.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Role(role) => role.as_str(),
            Self::Run => "run",
        }
    }
}

/// What can be done, as far as rights go.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Right {
    /// Create runs.
    CreateRun,
    /// End a run: its own, or one that the principal created; an admin any.
    EndRun,
    /// Revoke a run that the principal created; an admin any.
    RevokeRun,
    /// Acquire, renew, release and cancel leases: a run its own, an orchestrator, or an admin in an emergency, those of
    /// runs that it created.
    HoldLease,
    /// End what is in the way, in an emergency.
    BreakGlass,
    /// Take back leases of runs that the principal created; an admin any.
    RevokeLease,
    /// Read runs, leases and resources of the tenant.
    ReadTenant,
    /// Ask which jobs get in each other's way, and which live leases are in theirs.
    Plan,
    /// Make, list and revoke tokens.
    ManageTokens,
    /// Create operations, begin and end them.
    Operate,
    /// Call an operation off before it begins: one that the principal created; an admin any.
    CallOff,
    /// Say, with evidence, what came of an operation.
    Resolve,
    /// Decide over approvals.
    Approve,
    /// Put policies in place.
    ManagePolicies,
    /// Verify grants.
    Verify,
    /// Follow the fences of the tenant.
    FollowFences,
    /// Add to the audit journal what a target did.
    AddReceipt,
    /// Read the audit journal of the tenant.
    ReadAudit,
    /// Read the journal of a run: its own, or one that the principal created; an auditor any.
    ReadRunJournal,
    /// Read the cluster's own state.
    ReadCluster,
    /// Change the cluster's members, have a node lead, take a backup.
    ManageCluster,
    /// Read metrics where they are not open to everybody.
    ReadMetrics,
}

impl Right {
    /// Describes the denial of this permission to `caller`, naming the roles that have it.
    #[must_use]
    pub fn denial(self, caller: Caller) -> String {
        let roles: Vec<_> =
            Caller::ALL.into_iter().filter(|role| self.is_of(*role)).map(Caller::as_str).collect();
        format!(
            "this request requires the role `{}`, but the credential has the role `{}`",
            roles.join("` or `"),
            caller.as_str()
        )
    }

    /// Whether the kind of caller has it at all; whose run or lease it is about is judged apart.
    #[must_use]
    pub const fn is_of(self, caller: Caller) -> bool {
        use Caller::{Role as Of, Run};
        match self {
            Self::CreateRun => matches!(caller, Of(Role::Orchestrator)),
            Self::Plan => matches!(caller, Run | Of(Role::Orchestrator)),
            Self::EndRun => matches!(caller, Run | Of(Role::Orchestrator | Role::Admin)),
            Self::RevokeRun => matches!(caller, Of(Role::Orchestrator | Role::Admin)),
            Self::HoldLease => matches!(caller, Run | Of(Role::Orchestrator | Role::Admin)),
            Self::BreakGlass => matches!(caller, Of(Role::Admin)),
            Self::RevokeLease => matches!(caller, Of(Role::Orchestrator | Role::Admin)),
            Self::ReadTenant => !matches!(caller, Of(Role::Operator)),
            Self::ManageTokens => matches!(caller, Of(Role::Operator | Role::Admin)),
            Self::Operate => matches!(caller, Run | Of(Role::Orchestrator)),
            Self::CallOff => matches!(caller, Run | Of(Role::Orchestrator | Role::Admin)),
            Self::Resolve => matches!(caller, Of(Role::Orchestrator | Role::Approver)),
            Self::Approve => matches!(caller, Of(Role::Approver)),
            Self::ManagePolicies => matches!(caller, Of(Role::Admin)),
            Self::Verify | Self::FollowFences | Self::AddReceipt => matches!(caller, Of(Role::Target)),
            Self::ReadAudit => matches!(caller, Of(Role::Auditor)),
            Self::ReadRunJournal => matches!(caller, Run | Of(Role::Orchestrator | Role::Auditor)),
            Self::ReadCluster => true,
            Self::ManageCluster | Self::ReadMetrics => matches!(caller, Of(Role::Operator)),
        }
    }
}
