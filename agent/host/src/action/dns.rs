//! `dns.record`: sets the records of one name and type with a dynamic update (RFC 2136).

use std::collections::BTreeSet;

use async_trait::async_trait;
use baton_model::{
    action::dns::{DnsRecordParams, DnsRecordType, normalize_dns_name},
    outcome::{DryRunObservation, Fault},
    time::TimeSpan,
};
use hickory_proto::{
    op::{Message, OpCode, Query, ResponseCode, UpdateMessage as _},
    rr::{
        DNSClass, Name, RData, Record, RecordType,
        rdata::{A, AAAA, CNAME},
    },
};
use serde_json::{Value, json};

use super::{ActionContext, ActionFailure, ActionSuccess, BindAction, HostAction};

mod connection;
mod saved_result;

use connection::SignedDnsConnection;

/// The TTL of a new name. It is short, because clients use the old address for that long after a move.
const DEFAULT_TTL_SECONDS: u32 = 30;

impl BindAction for DnsRecordParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        if let Some((message, remedy)) = self.find_invalid_params() {
            return Err(Fault::new(btn::INVALID_PARAMS, message, remedy));
        }
        let parse_values = |values: &[String]| {
            values.iter().map(|value| parse_value(self.record_type, value)).collect::<Result<Vec<_>, _>>()
        };
        Ok(Box::new(DnsRecordAction {
            zone: parse_name(&self.zone)?,
            name: parse_name(&self.name)?,
            record_type: match self.record_type {
                DnsRecordType::A => RecordType::A,
                DnsRecordType::Aaaa => RecordType::AAAA,
                DnsRecordType::Cname => RecordType::CNAME,
            },
            values: parse_values(&self.values)?,
            expected_values: to_strings(&parse_values(&self.expected_values)?),
            ttl_seconds: self.ttl.map(|ttl| u32::try_from(ttl.to_std().as_secs()).unwrap_or(u32::MAX)),
            params: self.clone(),
        }))
    }
}

fn invalid_value(value: &str, error: impl std::fmt::Display) -> Fault {
    Fault::new(btn::INVALID_PARAMS, format!("dns.record: invalid value {value:?}: {error}"), "Correct the runbook.")
}

fn parse_name(name: &str) -> Result<Name, Fault> {
    Name::from_ascii(format!("{}.", normalize_dns_name(name))).map_err(|error| invalid_value(name, error))
}

fn parse_value(record_type: DnsRecordType, value: &str) -> Result<RData, Fault> {
    let invalid_address = |error| invalid_value(value, error);
    Ok(match record_type {
        DnsRecordType::A => RData::A(A(value.parse().map_err(invalid_address)?)),
        DnsRecordType::Aaaa => RData::AAAA(AAAA(value.parse().map_err(invalid_address)?)),
        DnsRecordType::Cname => RData::CNAME(CNAME(parse_name(value)?)),
    })
}

/// Formats record values so that equal values are equal strings.
fn to_strings<'a>(values: impl IntoIterator<Item = &'a RData>) -> BTreeSet<String> {
    let format = |value: &RData| match value {
        RData::CNAME(target) => normalize_dns_name(&target.0.to_ascii()),
        other => other.to_string(),
    };
    values.into_iter().map(format).collect()
}

fn format_list(values: &BTreeSet<String>) -> String {
    if values.is_empty() { "no record".to_owned() } else { Vec::from_iter(values.clone()).join(", ") }
}

fn seconds(ttl: u32) -> TimeSpan {
    TimeSpan::from_secs(ttl.into())
}

/// The records that the server has for the name and type.
struct ExistingRecords(Vec<Record>);

impl ExistingRecords {
    fn values(&self) -> BTreeSet<String> {
        to_strings(self.0.iter().map(|record| &record.data))
    }

    fn ttl_seconds(&self) -> Option<u32> {
        self.0.iter().map(|record| record.ttl).max()
    }

    /// The step's result, from which an `undo` can restore these records.
    fn to_result(&self) -> Value {
        json!({ "previous": self.values(), "previous_ttl": self.ttl_seconds().map(seconds) })
    }
}

struct DnsRecordAction {
    params: DnsRecordParams,
    zone: Name,
    name: Name,
    record_type: RecordType,
    values: Vec<RData>,
    expected_values: BTreeSet<String>,
    ttl_seconds: Option<u32>,
}

impl DnsRecordAction {
    /// The name and type, as in `db.example.com A`.
    fn subject(&self) -> String {
        format!("{} {}", normalize_dns_name(&self.params.name), self.record_type)
    }

    /// Connects and reads the current records. Fails if one of them belongs to another owner.
    async fn read(&self, context: &ActionContext) -> Result<(SignedDnsConnection, ExistingRecords), Fault> {
        let mut connection = SignedDnsConnection::open(&self.params, context).await?;
        let mut query = Message::query();
        query.metadata.recursion_desired = false;
        query.add_query(Query::query(self.name.clone(), self.record_type));
        let response = connection.exchange(query, context).await?;
        let code = response.metadata.response_code;
        if !response.metadata.authoritative || !matches!(code, ResponseCode::NoError | ResponseCode::NXDomain) {
            let message = format!("{connection} gave no authoritative answer for {} ({code})", self.subject());
            let remedy = "Set \"server\" to the zone's primary server, and check that it allows queries with this key.";
            return Err(Fault::new(btn::DNS_REFUSED, message, remedy));
        }
        // If the name is a CNAME, the answer also has the records of its target.
        let own = response.answers.into_iter().filter(|record| record.name == self.name);
        let (records, others): (Vec<_>, Vec<_>) = own.partition(|record| record.record_type() == self.record_type);
        if let Some(alias) = others.iter().find(|record| record.record_type() == RecordType::CNAME) {
            let message = format!("cannot set {}: the name is a CNAME for {}", self.subject(), alias.data);
            return Err(Fault::new(btn::DNS_UNEXPECTED_RECORDS, message, "Remove the CNAME, or use type: CNAME."));
        }
        let existing = ExistingRecords(records);
        let foreign = &(&existing.values() - &self.expected_values) - &to_strings(&self.values);
        if !foreign.is_empty() {
            let message = format!(
                "cannot replace {}: it has the value {}, which is not in expected_values {:?}",
                self.subject(),
                format_list(&foreign),
                self.params.expected_values
            );
            let remedy = "Check that no other service uses this name. Then remove that record, or add its value to \
                          expected_values. If it comes from a wildcard, create the name once by hand.";
            return Err(Fault::new(btn::DNS_UNEXPECTED_RECORDS, message, remedy));
        }
        Ok((connection, existing))
    }

    fn new_ttl_seconds(&self, existing: &ExistingRecords) -> u32 {
        self.ttl_seconds.or(existing.ttl_seconds()).unwrap_or(DEFAULT_TTL_SECONDS)
    }

    fn is_in_place(&self, existing: &ExistingRecords) -> bool {
        existing.values() == to_strings(&self.values)
            && existing.ttl_seconds().is_none_or(|ttl| ttl == self.new_ttl_seconds(existing))
    }

    fn describe_change(&self, existing: &ExistingRecords) -> String {
        let (old, new) = (existing.values(), to_strings(&self.values));
        let mut text = format!("{}: {} -> {}", self.subject(), format_list(&old), format_list(&new));
        if !new.is_empty() {
            text += &format!(" (TTL {})", seconds(self.new_ttl_seconds(existing)));
        }
        if let Some(ttl) = existing.ttl_seconds().filter(|_| old != new) {
            text += &format!("; clients may use the old value for {}", seconds(ttl));
        }
        text
    }

    /// Builds an update that the server applies only if the records are still `existing`.
    fn build_update(&self, existing: &ExistingRecords) -> Message {
        let without_data = |class: DNSClass, record_type: RecordType| {
            let mut record = Record::update0(self.name.clone(), 0, record_type);
            record.dns_class = class;
            record
        };
        let mut update = Message::query();
        update.metadata.op_code = OpCode::Update;
        update.add_zone(Query::query(self.zone.clone(), RecordType::SOA));
        for record in &existing.0 {
            update.add_pre_requisite(Record::from_rdata(self.name.clone(), 0, record.data.clone()));
        }
        if existing.0.is_empty() {
            // A CNAME cannot share its name with other records. Without these prerequisites, the server would ignore
            // such an update and report success.
            let must_be_absent: &[RecordType] = match self.record_type {
                RecordType::CNAME => &[RecordType::ANY],
                _ => &[self.record_type, RecordType::CNAME],
            };
            update.add_pre_requisites(must_be_absent.iter().map(|absent| without_data(DNSClass::NONE, *absent)));
        }
        update.add_update(without_data(DNSClass::ANY, self.record_type));
        let ttl = self.new_ttl_seconds(existing);
        update.add_updates(self.values.iter().map(|value| Record::from_rdata(self.name.clone(), ttl, value.clone())));
        update
    }

    fn check_update_response(&self, server: &SignedDnsConnection, code: ResponseCode) -> Result<(), Fault> {
        let (error_code, reason, remedy) = match code {
            ResponseCode::NoError => return Ok(()),
            ResponseCode::YXDomain => (
                btn::DNS_UNEXPECTED_RECORDS,
                "the name has records of another type".to_owned(),
                "Remove those records, or use their type instead of CNAME.",
            ),
            ResponseCode::NXRRSet | ResponseCode::YXRRSet => (
                btn::DNS_CHANGED_MEANWHILE,
                "the records differ from those just read".to_owned(),
                "Find out what else updates this name, then retry the step. If a wildcard answers for the name, \
                 create the name once by hand.",
            ),
            ResponseCode::NotAuth | ResponseCode::NotZone => (
                btn::DNS_REFUSED,
                format!("it is not the primary server of a zone {:?}", self.params.zone),
                "Correct \"zone\" or \"server\".",
            ),
            other => (
                btn::DNS_REFUSED,
                other.to_string(),
                "Check the server's log, and that the zone's update-policy allows this key to change this name.",
            ),
        };
        Err(Fault::new(error_code, format!("{server} rejected the update of {}: {reason}", self.subject()), remedy))
    }
}

#[async_trait]
impl HostAction for DnsRecordAction {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let (_, existing) = self.read(context).await?;
        Ok(if self.is_in_place(&existing) {
            DryRunObservation::InPlace { note: format!("{}: {}", self.subject(), format_list(&existing.values())) }
        } else {
            DryRunObservation::Differs { change: self.describe_change(&existing) }
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let (mut connection, existing) = self.read(context).await?;
        let data = existing.to_result();
        saved_result::save(context, &self.params, &data).await?;
        match connection.exchange(self.build_update(&existing), context).await {
            Ok(response) => self.check_update_response(&connection, response.metadata.response_code)?,
            // The server may have applied the update. The executor would detect that too, but without the result that
            // an undo needs.
            Err(fault) => {
                drop(connection);
                if !self.read(context).await.is_ok_and(|(_, now)| self.is_in_place(&now)) {
                    return Err(ActionFailure::UnknownOutcome(fault));
                }
                context.progress(&fault.message, None);
            }
        }
        Ok(ActionSuccess { data, ..ActionSuccess::new(self.describe_change(&existing)) })
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        match saved_result::load(context, &self.params).await? {
            Some(data) => Ok(data),
            None => Ok(self.read(context).await?.1.to_result()),
        }
    }
}
