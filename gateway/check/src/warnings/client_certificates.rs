//! Finds upstreams whose `tls.certificate` is only for servers. That is no error, because some
//! targets ignore the extended key usage, or ask for no certificate.

use std::collections::{BTreeMap, BTreeSet};

use gateway_core::tls::chain::find_client_fault;
use model::{Config, Kind, Name, Visibility};

/// A certificate that upstreams present, and that is not issued for clients.
#[derive(Debug)]
pub struct UnfitCertificate<'c> {
    /// The name of the certificate.
    pub name: &'c Name,
    /// The upstreams that present it.
    pub upstreams: Vec<&'c Name>,
    /// A sentence with the name and the reason.
    pub message: String,
}

/// Returns the unfit certificates of these upstreams.
pub fn unfit_client_certificates<'c>(
    config: &'c Config,
    upstreams: impl IntoIterator<Item = &'c Name>,
) -> Vec<UnfitCertificate<'c>> {
    let mut by_certificate = BTreeMap::<&Name, Vec<&Name>>::new();
    for upstream in upstreams {
        if let Some(name) = client_certificate(config, upstream) {
            by_certificate.entry(name).or_default().push(upstream);
        }
    }

    let mut unfit = Vec::new();
    for (name, upstreams) in by_certificate {
        if let Some(entry) = config.certificates.get(name)
            && let Some(fault) = find_client_fault(&entry.spec)
        {
            unfit.push(UnfitCertificate {
                name,
                upstreams,
                message: format!("targets may refuse the client certificate {name}: {fault}"),
            });
        }
    }
    unfit
}

/// Returns a warning for each such visible upstream, if it or its certificate has changed.
pub(crate) fn warnings(
    config: &Config,
    changed: &BTreeSet<(Kind, &Name)>,
    visibility: &Visibility,
) -> Vec<String> {
    let certificates = changed
        .iter()
        .filter(|(kind, _)| *kind == Kind::Certificate);
    let mut upstreams = config.users_of_any(Kind::Upstream, certificates.copied());
    let edited = changed.iter().filter(|(kind, _)| *kind == Kind::Upstream);
    upstreams.extend(edited.map(|(_, name)| *name));
    upstreams.retain(|upstream| visibility.includes(upstream.as_str()));

    let mut warnings = Vec::new();
    for unfit in unfit_client_certificates(config, upstreams) {
        for upstream in unfit.upstreams {
            warnings.push(format!(
                "upstream {upstream}: {}. Use a certificate with clientAuth, as from a private CA",
                unfit.message
            ));
        }
    }
    warnings
}

fn client_certificate<'c>(config: &'c Config, upstream: &Name) -> Option<&'c Name> {
    let tls = config.upstreams.get(upstream)?.spec.tls.as_ref()?;
    tls.certificate.as_ref()
}

#[cfg(test)]
mod tests {
    use model::Op;
    use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth};
    use serde_json::{Value, json};
    use testkit::put;

    use super::*;

    /// Returns the warnings for a change of the upstream, and checks that a change of the
    /// certificate gets the same.
    fn find(usages: Vec<ExtendedKeyUsagePurpose>, acme: &Value) -> String {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(["a.example".to_owned()]).unwrap();
        params.extended_key_usages = usages;
        let chain = params.self_signed(&key).unwrap().pem();
        let certificate = json!({"chain": chain, "key": key.serialize_pem(), "acme": acme});
        let upstream = json!({"targets": [{"address": "a:1"}], "tls": {"certificate": "own"}});
        let ops = [
            put(Kind::Upstream, "api", &upstream),
            put(Kind::Certificate, "own", &certificate),
            put(Kind::Certificate, "other", &certificate),
        ];

        let config = Config::default().with_ops(&ops);
        let found = |op: &Op| warnings(&config, &BTreeSet::from([op.target()]), &Visibility::ALL);
        assert_eq!(found(&ops[0]), found(&ops[1]));
        assert!(found(&ops[2]).is_empty());
        found(&ops[0]).concat()
    }

    #[test]
    fn a_certificate_that_is_only_for_servers_gets_a_warning_whatever_its_source() {
        let private = json!({"directory": "https://ca.example/acme"});
        for acme in [Value::Null, private] {
            assert!(find(vec![ServerAuth], &acme).contains("lacks clientAuth"));
            assert_eq!(find(vec![ServerAuth, ClientAuth], &acme), "");
            assert_eq!(find(Vec::new(), &acme), "");
        }
        // The provisional chain before the first order says nothing.
        assert!(find(Vec::new(), &json!({})).contains("Let's Encrypt"));
    }
}
