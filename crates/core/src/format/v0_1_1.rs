//! The forms in which release 0.1.1 stored what it added to the commands and records of 0.1.0.
//!
//! That release had no tagged fields. It added a field to a command as a second variant, and a field to a record as a
//! side table. This module converts between those forms and the fields. Nothing is to be added to it.
use super::error::PostcardError;
use super::variants::{self, Variants, write};
use crate::{
    State,
    access::state::records::TokenRecord,
    command::{ClientRequest, Denial, Request, RequestKind},
    gateway::command::GatewayRequest,
    operation::command::OperationRequest,
};
use alloc::{boxed::Box, sync::Arc, vec::Vec};
use ringfence_protocol::{
    Name, Role, RunId, Tenant, TokenId,
    api::{Policies, StatementRule, TokenRole},
    format::record::TaggedFields,
};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{Error, VariantAccess},
};

const CLIENT: u32 = 2;
const CLIENT_WITH_LOOKUP: u32 = 14;
const CLIENT_WITH_PERMANENT_LOOKUP: u32 = 21;

pub(super) fn write_client<S: Serializer>(serializer: S, request: &ClientRequest) -> Result<S::Ok, S::Error> {
    match &request.lookup {
        None => write(serializer, CLIENT, request),
        Some(lookup) => match &lookup.permanent {
            None => write(serializer, CLIENT_WITH_LOOKUP, &(request, lookup)),
            Some(permanent) => write(serializer, CLIENT_WITH_PERMANENT_LOOKUP, &(request, lookup, permanent)),
        },
    }
}

pub(super) fn read_client<'de, A: VariantAccess<'de>>(number: u32, fields: A) -> Result<Request, A::Error> {
    if number == CLIENT {
        return fields.newtype_variant().map(Request::Client);
    }
    let (request, lookup) = if number == CLIENT_WITH_LOOKUP {
        fields.newtype_variant()?
    } else {
        let (request, lookup, permanent) = fields.newtype_variant()?;
        (request, crate::ArchiveLookup { permanent: Some(permanent), ..lookup })
    };
    Ok(Request::Client(ClientRequest { lookup: Some(Box::new(lookup)), ..request }))
}

const DENIED: u32 = 11;
const DENIED_WITH_APPROVAL: u32 = 13;

pub(super) fn write_denial<S: Serializer>(serializer: S, denial: &Denial) -> Result<S::Ok, S::Error> {
    match denial.approval {
        None => write(serializer, DENIED, denial),
        Some(approval) => write(serializer, DENIED_WITH_APPROVAL, &(denial, approval)),
    }
}

pub(super) fn read_denial<'de, A: VariantAccess<'de>>(number: u32, fields: A) -> Result<Request, A::Error> {
    if number == DENIED {
        return fields.newtype_variant().map(Request::Denied);
    }
    let (denial, approval) = fields.newtype_variant()?;
    Ok(Request::Denied(Box::new(Denial { approval: Some(approval), ..denial })))
}

const CREATE_TOKEN: u32 = 9;
const GATEWAY: u32 = 13;
/// A variant inside [`GATEWAY`].
const CREATE_GATEWAY_TOKEN: u32 = 5;

struct CreateGatewayToken<T>(T);

impl<T: Serialize> Serialize for CreateGatewayToken<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        write(serializer, CREATE_GATEWAY_TOKEN, &self.0)
    }
}

pub(super) fn write_create_token<S: Serializer>(
    serializer: S,
    id: &TokenId,
    tenant: &Option<Tenant>,
    role: &TokenRole,
    name: &Name,
    secret_hash: &[u8; 32],
) -> Result<S::Ok, S::Error> {
    if *role == TokenRole::Gateway {
        write(serializer, GATEWAY, &CreateGatewayToken((id, tenant, name, secret_hash)))
    } else {
        write(serializer, CREATE_TOKEN, &(id, tenant, role.principal_role(), name, secret_hash))
    }
}

pub(super) fn write_gateway<S: Serializer>(
    serializer: S,
    request: &GatewayRequest,
) -> Result<S::Ok, S::Error> {
    write(serializer, GATEWAY, request)
}

/// The content of the variant [`GATEWAY`].
struct TokenOrGateway(RequestKind);

impl Variants for TokenOrGateway {
    fn read<'de, A: VariantAccess<'de>>(number: u32, fields: A) -> Result<Self, A::Error> {
        if number != CREATE_GATEWAY_TOKEN {
            return Ok(Self(RequestKind::Gateway(Box::new(GatewayRequest::read(number, fields)?))));
        }
        let (id, tenant, name, secret_hash) = fields.newtype_variant()?;
        Ok(Self(RequestKind::CreateToken { id, tenant, role: TokenRole::Gateway, name, secret_hash }))
    }
}

impl<'de> Deserialize<'de> for TokenOrGateway {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        variants::deserialize(deserializer)
    }
}

pub(super) fn read_token_or_gateway<'de, A: VariantAccess<'de>>(
    number: u32,
    fields: A,
) -> Result<RequestKind, A::Error> {
    if number == GATEWAY {
        return fields.newtype_variant().map(|TokenOrGateway(request)| request);
    }
    let (id, tenant, role, name, secret_hash): (_, _, Role, _, _) = fields.newtype_variant()?;
    Ok(RequestKind::CreateToken { id, tenant, role: role.into(), name, secret_hash })
}

const PUT_POLICIES: u32 = 6;
const PUT_POLICIES_WITH_AT_START: u32 = 10;
const PUT_POLICIES_WITH_RETENTION: u32 = 11;

/// Returns the indexes of the rules that set `statement: at_start`.
fn at_start(policies: &Policies) -> Vec<usize> {
    let rules = &policies.rules;
    (0..rules.len()).filter(|index| rules[*index].statement == StatementRule::AtStart).collect()
}

fn set_at_start<E: Error>(policies: &mut Policies, indexes: Vec<usize>) -> Result<(), E> {
    for index in indexes {
        policies.rules.get_mut(index).ok_or_else(dangling)?.statement = StatementRule::AtStart;
    }
    Ok(())
}

fn dangling<E: Error>() -> E {
    E::custom("a side table names a record that does not exist")
}

pub(super) fn write_put_policies<S: Serializer>(
    serializer: S,
    expected: &u64,
    policies: &Policies,
) -> Result<S::Ok, S::Error> {
    let at_start = at_start(policies);
    match policies.operation_retention_days {
        Some(days) => write(serializer, PUT_POLICIES_WITH_RETENTION, &(expected, policies, at_start, days)),
        None if at_start.is_empty() => write(serializer, PUT_POLICIES, &(expected, policies)),
        None => write(serializer, PUT_POLICIES_WITH_AT_START, &(expected, policies, at_start)),
    }
}

pub(super) fn read_put_policies<'de, A: VariantAccess<'de>>(
    number: u32,
    fields: A,
) -> Result<OperationRequest, A::Error> {
    let ((expected, mut policies), at_start, days): ((u64, Box<Policies>), _, _) = match number {
        PUT_POLICIES => (fields.newtype_variant()?, Vec::new(), None),
        PUT_POLICIES_WITH_AT_START => {
            fields.newtype_variant().map(|(base, at_start)| (base, at_start, None))?
        }
        _ => fields.newtype_variant().map(|(base, at_start, days)| (base, at_start, Some(days)))?,
    };
    set_at_start(&mut policies, at_start)?;
    policies.operation_retention_days = days;
    Ok(OperationRequest::PutPolicies { expected, policies })
}

/// The record has the role of the token's principal. [`GATEWAY_TOKENS`] lists the gateway tokens.
impl Serialize for TokenRecord {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { tenant, role, name, created_at, secret_hash, revoked } = self;
        (tenant, role.principal_role(), name, created_at, secret_hash, revoked).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for TokenRecord {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (tenant, role, name, created_at, secret_hash, revoked): (_, Role, _, _, _, _) =
            Deserialize::deserialize(deserializer)?;
        Ok(Self { tenant, role: role.into(), name, created_at, secret_hash, revoked })
    }
}

// The tags of the side tables. An ordered map or set has the same bytes as the list of its entries.
const AT_START: u32 = 2;
const GATEWAY_TOKENS: u32 = 5;
const UNADMITTED_RUNS: u32 = 9;
const RETENTIONS: u32 = 12;

pub(super) fn write_side_tables(state: &State, fields: &mut TaggedFields) {
    let policies =
        || state.operations.policies().iter().map(|(tenant, record)| (tenant.clone(), &*record.policies));
    let at_start = policies().map(|(tenant, policies)| (tenant, at_start(policies)));
    fields.put(AT_START, &at_start.filter(|(_, rules)| !rules.is_empty()).collect::<Vec<_>>());
    let days = policies().filter_map(|(tenant, policies)| Some((tenant, policies.operation_retention_days?)));
    fields.put(RETENTIONS, &days.collect::<Vec<_>>());
    let tokens = state.access.tokens().iter().filter(|(_, token)| token.role == TokenRole::Gateway);
    fields.put(GATEWAY_TOKENS, &tokens.map(|(id, _)| *id).collect::<Vec<_>>());
    let runs = state.lessor.runs().iter().filter(|(_, run)| run.awaits_admission);
    fields.put(UNADMITTED_RUNS, &runs.map(|(id, _)| *id).collect::<Vec<_>>());
}

pub(super) fn read_side_tables(state: &mut State, fields: &mut TaggedFields) -> Result<(), PostcardError> {
    fn policies<'a>(state: &'a mut State, tenant: &Tenant) -> Result<&'a mut Policies, PostcardError> {
        state
            .operations
            .tables_mut()
            .records
            .policies
            .get_mut(tenant)
            .map(|record| Arc::make_mut(&mut record.policies))
            .ok_or_else(dangling)
    }
    for (tenant, rules) in fields.take::<Vec<(Tenant, Vec<usize>)>, PostcardError>(AT_START)? {
        set_at_start::<PostcardError>(policies(state, &tenant)?, rules)?;
    }
    for (tenant, days) in fields.take::<Vec<(Tenant, u16)>, PostcardError>(RETENTIONS)? {
        policies(state, &tenant)?.operation_retention_days = Some(days);
    }
    for id in fields.take::<Vec<TokenId>, PostcardError>(GATEWAY_TOKENS)? {
        let token = state.access.tables_mut().tokens.get_mut(&id);
        token.ok_or_else(dangling::<PostcardError>)?.role = TokenRole::Gateway;
    }
    for id in fields.take::<Vec<RunId>, PostcardError>(UNADMITTED_RUNS)? {
        let run = state.lessor.tables_mut().runs.get_mut(&id);
        run.ok_or_else(dangling::<PostcardError>)?.awaits_admission = true;
    }
    Ok(())
}
