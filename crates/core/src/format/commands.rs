//! The variant numbers and field order of commands. Never change a line; give a new request an unused number.
use super::{
    v0_1_1,
    variants::{self, variant_layout},
};
use crate::{
    command::{Request, RequestKind},
    gateway::command::GatewayRequest,
    operation::command::OperationRequest,
};

variant_layout! {
    Request {
        0 => Tick,
        1 => Genesis(genesis),
        3 => Attend(leases),
        4 => Absent(leases),
        5 => RetireNode(node),
        6 => Compare,
        7 => RaiseLevel(level),
        8 => JournalHead(head),
        9 => AdmitNode(node),
        10 => Retain(retention),
        12 => SkipFences,
        15 => ExpireArchived(entries),
        16 => AdvanceWebhook(webhook, seq),
        17 => Renewals(renewals),
        18 => RefreshArchivedJob(refresh),
        19 => Presence(report),
        20 => Deadlocks(report),
        22 => AdvanceFences,
    }
    write {
        Client(request) => v0_1_1::write_client,
        Denied(denial) => v0_1_1::write_denial,
    }
    read {
        2 | 14 | 21 => v0_1_1::read_client,
        11 | 13 => v0_1_1::read_denial,
    }
}

variant_layout! {
    RequestKind {
        0 => CreateRun { id, name, labels, allow, authority, lifetime_ms },
        1 => EndRun { run, revoke, reason },
        2 => Acquire { id, run, write_set, terms, attributes, break_glass },
        3 => Renew { lease, progress },
        4 => RenewMany { leases },
        5 => Heartbeat { run, progress },
        6 => Release { lease },
        7 => Cancel { run, key },
        8 => RevokeLease { lease, fence, reason },
        10 => RevokeToken { id },
        11 => Operation(request),
        12 => Receipt(receipt),
        14 => Session(request),
        15 => Job(request),
        16 => ExtendRun { run, by_ms },
        17 => Freeze(request),
        18 => Unfreeze(request),
    }
    write {
        CreateToken { id, tenant, role, name, secret_hash } => v0_1_1::write_create_token,
        Gateway(request) => v0_1_1::write_gateway,
    }
    read {
        9 | 13 => v0_1_1::read_token_or_gateway,
    }
}

variant_layout! {
    OperationRequest {
        0 => Claim { id, approval, fingerprint, spec },
        1 => Start { operation, lease },
        2 => Complete { operation, ending },
        3 => Cancel { operation },
        4 => Doubt { operation, doubt },
        5 => Resolve { operation, resolution },
        7 => Approve { approval, fingerprint, valid_for_ms },
        8 => Deny { approval, reason },
        9 => Allow { id, run, scopes, actions, count, valid_for_ms },
        12 => Recover { operation, lease, recovery },
        13 => Replace { operation },
    }
    write {
        PutPolicies { expected, policies } => v0_1_1::write_put_policies,
    }
    read {
        6 | 10 | 11 => v0_1_1::read_put_policies,
    }
}

// Number 5 is the creation of a gateway token; see `v0_1_1`.
variant_layout! {
    GatewayRequest {
        0 => Claim(run, claim, fingerprint, ids),
        1 => Start(run, start),
        2 => Report(report),
        3 => Read(run, read),
        4 => Freeze(freeze),
        6 => Write(run, write, ids),
        7 => Deliver(deliveries),
        8 => Begin(run, begin, fingerprint, ids),
        9 => Observe(observations),
        10 => Accept(run, scope),
        11 => Join(id, request),
        12 => Lock(run, lock, lease),
        13 => Session(run, session),
    }
}
