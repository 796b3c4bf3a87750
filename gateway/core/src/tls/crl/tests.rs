use base64::{Engine, engine::general_purpose::STANDARD};
use model::certificate::{ClientAuth, ClientMode};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertificateRevocationListParams, DnType,
    IsCa, Issuer, KeyIdMethod, KeyPair, RevokedCertParams, date_time_ymd,
};
use rustls::{CertificateError, Error, server::danger::ClientCertVerifier};
use rustls_pki_types::UnixTime;

use super::*;
use crate::tls::client::{ClientVerification, describe_crls};

fn params(name: &str, serial: u64) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(serial.into());
    params
}

struct Ca {
    certificate: Certificate,
    issuer: Issuer<'static, KeyPair>,
}

impl Ca {
    fn new(name: &str, serial: u64, parent: Option<&Self>) -> Self {
        let mut params = params(name, serial);
        let key = KeyPair::generate().unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = match parent {
            Some(parent) => params.signed_by(&key, &parent.issuer),
            None => params.self_signed(&key),
        };
        Self {
            certificate: certificate.unwrap(),
            issuer: Issuer::new(params, key),
        }
    }

    fn client(&self, serial: u64) -> Certificate {
        params("client", serial)
            .signed_by(&KeyPair::generate().unwrap(), &self.issuer)
            .unwrap()
    }

    /// Returns a list that has expired long ago.
    fn list(&self, serials: impl IntoIterator<Item = u64>) -> String {
        let entry = |serial: u64| RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: date_time_ymd(2000, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2000, 1, 1),
            next_update: date_time_ymd(2000, 1, 2),
            crl_number: 1_u64.into(),
            issuing_distribution_point: None,
            revoked_certs: serials.into_iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer).unwrap().pem().unwrap()
    }
}

fn spec(trusted: &[&Certificate], crl: String) -> ClientAuth {
    let ca = trusted
        .iter()
        .map(|certificate| certificate.pem())
        .collect();
    ClientAuth {
        ca,
        crl,
        mode: ClientMode::Required,
        forward_certificate: false,
    }
}

/// True if a handshake refuses this chain as revoked. Fails if it has another fault.
fn is_revoked(spec: &ClientAuth, chain: &[&Certificate]) -> bool {
    let verifier = ClientVerification::compile(spec).unwrap().verifier;
    let chain: Vec<_> = chain
        .iter()
        .map(|certificate| certificate.der().clone())
        .collect();
    let error = verifier
        .verify_client_cert(&chain[0], &chain[1..], UnixTime::now())
        .err();
    assert!(
        matches!(
            error,
            None | Some(Error::InvalidCertificate(CertificateError::Revoked))
        ),
        "{error:?}"
    );
    error.is_some()
}

#[test]
fn all_lists_of_a_ca_count_also_expired_and_large_ones() {
    let ca = Ca::new("a", 1, None);
    let other = Ca::new("b", 1, None);
    let lists = [ca.list([1]), ca.list([2]), ca.list(100..5_000)].concat();
    let spec = spec(&[&ca.certificate, &other.certificate], lists);
    for (serial, expected) in [(1, true), (2, true), (3, false), (200, true)] {
        // The CA has the serial number 1 too.
        assert_eq!(
            is_revoked(&spec, &[&ca.client(serial), &ca.certificate]),
            expected,
            "{serial}"
        );
    }
    assert!(
        !is_revoked(&spec, &[&other.client(1)]),
        "a CA without a list is accepted"
    );

    let first = CrlInfo {
        issuer: "CN=a".into(),
        revoked: 1,
        this_update_s: 946_684_800,
        next_update_s: 946_771_200,
    };
    assert_eq!(describe_crls(&spec)[0], first);
}

#[test]
fn a_list_does_not_affect_another_ca_with_the_same_name() {
    let old = Ca::new("a", 1, None);
    let new = Ca::new("a", 1, None);
    let spec = spec(&[&old.certificate, &new.certificate], new.list([7]));
    assert!(is_revoked(&spec, &[&new.client(7)]));
    assert!(!is_revoked(&spec, &[&old.client(7)]) && !is_revoked(&spec, &[&new.client(8)]));
}

#[test]
fn the_lists_of_all_certificates_apply_to_the_clients_of_their_ca() {
    let ca = Ca::new("a", 1, None);
    let namesake = Ca::new("a", 1, None);
    let verifier = ClientVerification::compile(&spec(&[&ca.certificate], ca.list([7])))
        .unwrap()
        .verifier;
    let [lost, other] = [&ca, &namesake].map(|ca| ClientChain::new(&[ca.client(7).der().clone()]));
    let mut all = CrlIndex::default();
    assert!(!all.revokes(&lost));

    all.insert(&verifier.crls);
    all.insert(&verifier.crls);
    assert!(all.revokes(&lost) && !all.revokes(&other));
    other.last_check.set(RevocationCheck {
        version: all.version,
        is_revoked: true,
    });
    assert!(
        all.revokes(&other),
        "the same version is not searched again"
    );

    all.remove(&verifier.crls);
    assert!(
        all.revokes(&lost) && !all.revokes(&other),
        "one certificate still has the lists"
    );
    all.remove(&verifier.crls);
    assert!(!all.revokes(&lost));
}

#[test]
fn a_client_may_present_ten_certificates() {
    let ca = Ca::new("a", 1, None);
    let verifier = ClientVerification::compile(&spec(&[&ca.certificate], String::new()))
        .unwrap()
        .verifier;
    for (count, is_accepted) in [(9, true), (10, false)] {
        let others = vec![ca.client(3).der().clone(); count];
        let verified = verifier.verify_client_cert(ca.client(2).der(), &others, UnixTime::now());
        assert_eq!(verified.is_ok(), is_accepted, "{count}");
    }
}

#[test]
fn a_revoked_intermediate_or_pinned_certificate_is_refused_even_if_it_is_trusted() {
    let root = Ca::new("root", 1, None);
    let middle = Ca::new("middle", 2, Some(&root));
    let pinned = root.client(3);
    let low = Ca::new("low", 4, Some(&middle));
    let only_root = spec(&[&root.certificate], root.list([2]));
    assert!(is_revoked(
        &only_root,
        &[&middle.client(9), &middle.certificate]
    ));

    let all = spec(
        &[
            &low.certificate,
            &middle.certificate,
            &root.certificate,
            &pinned,
        ],
        root.list([2, 3]),
    );
    assert!(is_revoked(&all, &[&middle.client(9)]) && is_revoked(&all, &[&low.client(9)]));
    assert!(is_revoked(&all, &[&pinned]) && !is_revoked(&all, &[&root.client(9)]));
}

#[test]
fn lists_that_can_not_be_used_are_refused() {
    let ca = Ca::new("a", 1, None);
    let namesake = Ca::new("a", 1, None);
    let der = CertificateRevocationListDer::from_pem_slice(ca.list([1]).as_bytes()).unwrap();
    let two = STANDARD.encode(der.repeat(2));
    for (crl, expected) in [
        (
            format!("-----BEGIN X509 CRL-----\n{two}\n-----END X509 CRL-----\n"),
            "list 1 is followed by more",
        ),
        (
            ca.list([1]) + namesake.list([1]).as_str(),
            "list 2 has no valid signature",
        ),
        (ca.certificate.pem(), "must have 1 to 100 lists"),
        (
            ca.certificate.pem().replace("CERTIFICATE", "X509 CRL"),
            "list 1 is not a revocation list",
        ),
        (
            ca.list([1]).replace("-----END X509 CRL-----", ""),
            "is not valid PEM",
        ),
    ] {
        let (field, message) = ClientVerification::compile(&spec(&[&ca.certificate], crl))
            .err()
            .unwrap();
        assert!(
            field == "client.crl" && message.starts_with(expected),
            "{field}: {message}"
        );
    }
}

#[test]
fn equal_lists_are_parsed_once_and_new_lists_only_end_session_tickets() {
    let ca = Ca::new("a", 1, None);
    let list = ca.list([1]);
    let [one, same, other] = [list.clone(), list, ca.list([2])]
        .map(|crl| ClientVerification::compile(&spec(&[&ca.certificate], crl)).unwrap());
    assert!(Arc::ptr_eq(&one.verifier, &same.verifier));
    assert!(one.context == other.context && one.ticket_context != other.ticket_context);
}
