//! Changes TXT records by DNS UPDATE (RFC 2136), signed with TSIG (RFC 8945). hickory signs only
//! with its whole DNSSEC feature, so this module computes the MACs.

use anyhow::{Context, anyhow, bail, ensure};
use aws_lc_rs::hmac;
use base::clock::Timestamp;
use base64::{Engine, engine::general_purpose::STANDARD};
use model::TsigAlgorithm;
use resolver::{
    Resolver,
    proto::{
        op::{Header, Message, OpCode, Query},
        rr::{
            DNSClass, Name, RData, Record, RecordType,
            rdata::{TSIG, TXT},
        },
        serialize::binary::{BinDecodable, BinDecoder},
    },
};

use super::{
    Action, TxtRecord,
    lookup::{Source, code_name, encode_query, exchange, find_zone, read_answers},
};

/// The TTL of the records, in seconds. It is short, because the next attempt has other values.
const TTL_S: u32 = 5;
/// How much the clocks of the node and the server may differ, in seconds.
const FUDGE_S: u16 = 300;
/// The type of a TSIG record.
const TYPE_TSIG: [u8; 2] = [0, 250];
/// The class ANY and the TTL 0 of a TSIG record.
const CLASS_AND_TTL: [u8; 6] = [0, 255, 0, 0, 0, 0];
/// The offset of the number of additional records in a message.
const ADDITIONAL_COUNT_OFFSET: usize = 10;
/// The size of the id at the start of a message.
const ID_BYTES: usize = 2;
/// The last fields of a TSIG record: the error 0, and other data of the length 0.
const NO_ERROR_OR_OTHER_DATA: [u8; 4] = [0; 4];

/// A client for the primary server of a zone.
pub(super) struct Updater {
    /// The server as `host:port`.
    pub(super) server: String,
    pub(super) key: Key,
    pub(super) resolver: Resolver,
}

impl Updater {
    /// Returns the sources for lookups. The resolver knows the zones that this server lacks, such
    /// as a zone with a CNAME that leads here.
    pub(super) fn sources(&self) -> [Source<'_>; 2] {
        [Source::Primary(self), Source::Resolver(&self.resolver)]
    }

    pub(super) async fn send(&self, action: Action, txt: &TxtRecord) -> anyhow::Result<()> {
        let zone = match find_zone(&self.sources(), &txt.name).await {
            Some((zone, _)) => zone,
            // Most zones have two labels. If the guess is wrong, the server's error names the zone.
            None => txt.name.trim_to(2),
        };

        let update = encode_update(action, &zone, txt)?;
        let (request, mac) = self.key.sign(&update, Timestamp::now().as_secs())?;
        let response = exchange(&self.resolver, &self.server, &request).await?;
        self.key
            .check_response(&response, &mac)
            .with_context(|| format!("update the zone {zone} at {}", self.server))
    }

    /// Returns the server's authoritative answers. The query is signed, because a server with
    /// several views may select the view by the key. If the key is only for updates, an unsigned
    /// query follows.
    pub(super) async fn query(&self, name: &Name, kind: RecordType) -> anyhow::Result<Vec<Record>> {
        let request = encode_query(name, kind)?;
        let (signed, _) = self.key.sign(&request, Timestamp::now().as_secs())?;
        let response = exchange(&self.resolver, &self.server, &signed).await?;
        if let Ok(answers) = read_answers(&response) {
            return Ok(answers);
        }

        let response = exchange(&self.resolver, &self.server, &request).await?;
        read_answers(&response)
    }
}

/// Returns an unsigned update that adds or deletes one value (RFC 2136, sections 2.5.1 and 2.5.4).
fn encode_update(action: Action, zone: &Name, txt: &TxtRecord) -> anyhow::Result<Vec<u8>> {
    let mut record = Record::from_rdata(
        txt.name.clone(),
        TTL_S,
        RData::TXT(TXT::try_from(txt.value.clone())?),
    );
    if matches!(action, Action::Delete) {
        // In an update, the class NONE means "delete this record".
        record.dns_class = DNSClass::NONE;
        record.ttl = 0;
    }

    // An update has its zone in the question section, and its changes in the authority section.
    let mut message = Message::query();
    message.metadata.op_code = OpCode::Update;
    message
        .add_query(Query::query(zone.clone(), RecordType::SOA))
        .add_authority(record);
    Ok(message.to_vec()?)
}

/// A TSIG key. Its names are in the canonical wire format.
pub(super) struct Key {
    name: Vec<u8>,
    algorithm: Vec<u8>,
    secret: hmac::Key,
}

impl Key {
    /// # Errors
    /// If the secret is not in Base64.
    pub(super) fn new(name: &str, secret: &str, algorithm: TsigAlgorithm) -> anyhow::Result<Self> {
        // `base64` wraps long keys. The decoder's error would reveal a byte of the secret.
        let encoded: String = secret.split_whitespace().collect();
        let secret = STANDARD
            .decode(encoded)
            .ok()
            .context("acme.dns.secret is not in Base64: store only the secret of the TSIG key")?;

        let (algorithm, hash) = match algorithm {
            TsigAlgorithm::HmacSha256 => ("hmac-sha256", hmac::HMAC_SHA256),
            TsigAlgorithm::HmacSha512 => ("hmac-sha512", hmac::HMAC_SHA512),
        };
        Ok(Self {
            name: encode_name(name)?,
            algorithm: encode_name(algorithm)?,
            secret: hmac::Key::new(hash, &secret),
        })
    }

    /// Appends a TSIG record to a message without additional records. Also returns the MAC.
    fn sign(&self, message: &[u8], now_s: u64) -> anyhow::Result<(Vec<u8>, Vec<u8>)> {
        let times = encode_times(now_s, FUDGE_S);
        let covered = [message, self.variables(&times).as_slice()].concat();
        let mac: Vec<u8> = hmac::sign(&self.secret, &covered).as_ref().to_vec();

        // The data of the record (RFC 8945, section 4.2).
        let data: [&[u8]; 5] = [
            &self.algorithm,
            &times,
            &with_length(&mac)?,
            &message[..ID_BYTES],
            &NO_ERROR_OR_OTHER_DATA,
        ];
        let parts: [&[u8]; 5] = [
            message,
            &self.name,
            &TYPE_TSIG,
            &CLASS_AND_TTL,
            &with_length(&data.concat())?,
        ];
        let mut signed = parts.concat();
        // Set the low byte of the count: the TSIG record is the only additional record.
        signed[ADDITIONAL_COUNT_OFFSET + 1] = 1;
        Ok((signed, mac))
    }

    /// Returns the fields that a MAC covers besides the message (RFC 8945, section 4.3.3).
    fn variables(&self, times: &[u8]) -> Vec<u8> {
        let parts: [&[u8]; 5] = [
            &self.name,
            &CLASS_AND_TTL,
            &self.algorithm,
            times,
            &NO_ERROR_OR_OTHER_DATA,
        ];
        parts.concat()
    }

    /// Succeeds if the server has made the update and signed its response. Errors need no
    /// signature, because a server can't sign with a key that it rejects. The time is not checked,
    /// because the MAC ties the response to the request.
    fn check_response(&self, response: &[u8], request_mac: &[u8]) -> anyhow::Result<()> {
        let (header, signature) = read_response(response).context("read the response")?;
        let code = u16::from(header.metadata.response_code);
        match signature.as_ref().and_then(|(_, tsig)| tsig.error) {
            Some(error) => bail!(
                "the server answers {} ({}): check the key's name, secret, algorithm and \
                 permission (ACL), and the clocks",
                code_name(code),
                code_name(error.into())
            ),
            None => ensure!(code == 0, "the server answers {}", code_name(code)),
        }

        let (offset, tsig) = signature.context("the response is not signed")?;
        // Rebuild the message as it was signed: without the TSIG record, and with its original id.
        let mut unsigned = response[..offset].to_vec();
        let additionals = header.counts.additionals.saturating_sub(1);
        unsigned[..ID_BYTES].copy_from_slice(&tsig.oid.to_be_bytes());
        unsigned[ADDITIONAL_COUNT_OFFSET..ADDITIONAL_COUNT_OFFSET + 2]
            .copy_from_slice(&additionals.to_be_bytes());

        let variables = self.variables(&encode_times(tsig.time, tsig.fudge));
        let covered = [with_length(request_mac)?, unsigned, variables].concat();
        hmac::verify(&self.secret, &covered, &tsig.mac)
            .map_err(|_| anyhow!("the response has a wrong signature"))
    }
}

/// Returns the header, and the TSIG record with its offset if that is the last record.
fn read_response(response: &[u8]) -> anyhow::Result<(Header, Option<(usize, TSIG)>)> {
    let mut decoder = BinDecoder::new(response);
    let header = Header::read(&mut decoder)?;
    let counts = &header.counts;
    Message::read_queries(&mut decoder, usize::from(counts.queries))?;

    let records = usize::from(counts.answers)
        + usize::from(counts.authorities)
        + usize::from(counts.additionals);
    let mut signature = None;
    for _ in 0..records {
        let offset = decoder.index();
        signature = match Record::<RData>::read(&mut decoder)?.data {
            RData::TSIG(tsig) => Some((offset, tsig)),
            _ => None,
        };
    }
    Ok((header, signature))
}

/// Encodes a name in lower case, without compression.
fn encode_name(name: &str) -> anyhow::Result<Vec<u8>> {
    let mut encoded = Vec::new();
    // The empty label of the root ends the name.
    for label in name.trim_end_matches('.').split('.').chain([""]) {
        encoded.push(u8::try_from(label.len())?);
        encoded.extend(label.bytes().map(|byte| byte.to_ascii_lowercase()));
    }
    Ok(encoded)
}

/// Encodes the time in 48 bits, followed by the fudge.
fn encode_times(time_s: u64, fudge_s: u16) -> [u8; 8] {
    ((time_s << 16) | u64::from(fudge_s)).to_be_bytes()
}

/// Prefixes the bytes with their length in 16 bits.
fn with_length(bytes: &[u8]) -> anyhow::Result<Vec<u8>> {
    Ok([u16::try_from(bytes.len())?.to_be_bytes().as_slice(), bytes].concat())
}

#[cfg(test)]
mod tests {
    use base::hex;

    use super::*;

    // An exchange with Knot 3.2, and its response to a wrong key.
    const TIME_S: u64 = 1_798_574_882;
    const UPDATE: &str = "0007280000010000000100000161076578616d706c65000006000101780161076578616d706c6500001000010000003c00020176";
    const MAC: &str = "e2558208d1012ec172c69eaf2e2a3f9f7bcb7167e99ffc42a1a61fb4a76cd5fd";
    const ACCEPTED: &str = "0007a80000010000000000010161076578616d706c6500000600010461636d650000fa00ff00000000003d0b686d61632d7368613235360000006b341322012c0020913167284a5cd1324a0eee6189b623478dc39ba52a4f1132c1fb87c45d7c70ca000700000000";
    const REJECTED: &str = "0007a80900010000000000010161076578616d706c6500000600010461636d650000fa00ff00000000001d0b686d61632d7368613235360000006b341322012c0000000700100000";

    fn key() -> Key {
        Key::new("Acme.", "c2Vj\ncmV0", TsigAlgorithm::HmacSha256).unwrap()
    }

    #[test]
    fn an_update_has_the_mac_that_knot_accepts() {
        let (signed, mac) = key().sign(&hex::decode(UPDATE).unwrap(), TIME_S).unwrap();
        assert_eq!(hex::encode(&mac), MAC);
        let (_, tsig) = read_response(&signed).unwrap().1.unwrap();
        assert_eq!((tsig.time, tsig.oid, tsig.mac), (TIME_S, 7, mac));
    }

    #[test]
    fn only_the_signed_response_to_the_request_is_a_success() {
        let accepted = hex::decode(ACCEPTED).unwrap();
        let mac = hex::decode(MAC).unwrap();
        key().check_response(&accepted, &mac).unwrap();
        let error = |response: &[u8], mac: &[u8]| {
            key().check_response(response, mac).unwrap_err().to_string()
        };
        assert!(error(&accepted, &[0; 32]).contains("wrong signature"));
        assert!(error(&[0; 12], &mac).contains("not signed"));
        assert!(error(&hex::decode(REJECTED).unwrap(), &mac).contains("NOTAUTH (BADSIG)"));
        for length in 0..accepted.len() {
            assert!(key().check_response(&accepted[..length], &mac).is_err());
        }
    }
}
