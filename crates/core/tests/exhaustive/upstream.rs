//! The upstream and the guarantees, checked only by the sends that land.
use ringfence_protocol::{OperationId, gateway::WriteEffect};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Violation {
    SecondEffect,
    OutOfOrder,
    StaleOverwrite,
    WriteAfterLostLease,
    Unapproved,
}

/// One send of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct WriteSend {
    pub(crate) client: usize,
    pub(crate) operation: OperationId,
    /// The number of attempts that the cluster started before this one.
    pub(crate) start: usize,
    /// The number of sends that had landed when the client read.
    pub(crate) read: Option<usize>,
    /// The number that must have landed for this one to take effect.
    pub(crate) pin: Option<usize>,
}

#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Upstream {
    /// The sends on their way, each with the time after which `settle_ms` says that it cannot land.
    pub(crate) in_flight: Vec<(WriteSend, u64)>,
    pub(crate) landed: Vec<WriteSend>,
    /// The sends whose condition failed.
    pub(crate) refused: Vec<WriteSend>,
}

impl Upstream {
    pub(crate) fn write_outside(&mut self) {
        self.landed.push(WriteSend {
            client: usize::MAX,
            operation: OperationId::from_bits(0),
            start: 0,
            read: None,
            pin: None,
        });
    }

    pub(crate) fn land(&mut self, index: usize, effect: WriteEffect) -> Result<(), Violation> {
        let (sent, _) = self.in_flight.remove(index);
        if sent.pin.is_some_and(|pin| pin != self.landed.len()) {
            self.refused.push(sent);
            return Ok(());
        }
        let mut others = self.landed.iter().filter(|other| other.client != sent.client);
        if effect != WriteEffect::Create && others.any(|other| other.start > sent.start) {
            return Err(Violation::OutOfOrder);
        }
        // Sends of a repeatable write have one effect, unless another write lands between them.
        let is_second = match effect {
            WriteEffect::Replace => {
                let mut since = self.landed.iter().skip_while(|other| other.operation != sent.operation);
                since.any(|other| other.client != sent.client)
            }
            WriteEffect::Create | WriteEffect::Modify => {
                self.landed.iter().any(|other| other.client == sent.client)
            }
        };
        if is_second {
            return Err(Violation::SecondEffect);
        }
        let has_missed = |read: usize| {
            let (seen, unseen) = self.landed.split_at(read);
            let is_new = |other: &WriteSend| !seen.iter().any(|seen| seen.operation == other.operation);
            unseen.iter().any(|other| other.client != sent.client && is_new(other))
        };
        if sent.read.is_some_and(has_missed) {
            return Err(Violation::StaleOverwrite);
        }
        self.landed.push(sent);
        Ok(())
    }
}
