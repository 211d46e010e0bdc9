//! Requests of the gateway, and its administration.
use super::validation::{check_range, invalid};
use crate::{limits, outcome::Refusal, permission::Permission};
use ringfence_protocol::{
    ApprovalId, Fingerprint, OperationId, RunId,
    gateway::{GatewayClaim, GatewayFreeze, GatewayRead, GatewayReport, GatewayStart, is_gateway_command},
};

/// A request of a gateway. The node has verified the credential of the run that it names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GatewayRequest {
    /// Claims a write, with the IDs to use if it is new.
    Claim(RunId, GatewayClaim, Fingerprint, (OperationId, ApprovalId)),
    /// Starts an attempt.
    Start(RunId, GatewayStart),
    /// Reports an outcome. The run may have ended.
    Report(GatewayReport),
    /// Authorizes a read.
    Read(RunId, GatewayRead),
    /// Sets or lifts the freeze.
    Freeze(GatewayFreeze),
}

impl GatewayRequest {
    pub(crate) const fn required_permission(&self) -> Permission {
        match self {
            Self::Claim(..) | Self::Start(..) | Self::Report(_) | Self::Read(..) => Permission::UseGateway,
            Self::Freeze(_) => Permission::Freeze,
        }
    }

    pub(crate) const fn grows(&self) -> bool {
        !matches!(self, Self::Report(_) | Self::Freeze(_))
    }

    pub(crate) fn check(&self) -> Result<(), Refusal> {
        match self {
            Self::Claim(_, claim, ..) if !is_gateway_command(Some(&claim.command)) => {
                Err(invalid("command", "`$gateway` must sort first among the command's members".into()))
            }
            Self::Claim(_, claim, ..) if claim.action.is_any() => {
                Err(invalid("action", "name a single action instead of `*`".into()))
            }
            Self::Start(_, start) => check_range("timeout_ms", start.timeout_ms, &limits::GATEWAY_ATTEMPT_MS),
            Self::Claim(..) | Self::Report(_) | Self::Read(..) | Self::Freeze(_) => Ok(()),
        }
    }
}
