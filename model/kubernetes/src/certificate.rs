//! Translates the Secrets that listeners name to certificates.

use std::collections::{BTreeMap, BTreeSet};

use model::{Kind, route::Listener as NodeListener};
use serde_json::{Value, json};
use x509_parser::{extensions::GeneralName, pem::parse_x509_pem};

use crate::{
    context::{Checked, Context},
    hostname,
    key::{ObjectKey, ResourceKind},
    listener::Listener,
    objects::Body,
    spec::Reference,
    status::Fault,
};

/// A Secret with more hosts becomes several certificates, so that none exceeds the size of an
/// object.
const HOSTS_MAX: usize = 100;
/// The host of a default certificate that owns no other. Without `hosts`, a certificate would get
/// all of its names, also those of other listeners.
const NO_HOST: &str = "default.invalid";
const INVALID: &str = "InvalidCertificateRef";

/// The checked certificate of a Secret. Thousands of references can name it, so it is read only
/// once.
struct Certificate {
    draft: Value,
    names: Vec<String>,
    /// The hosts that it serves.
    hosts: BTreeSet<String>,
}

/// Returns the certificates of all listeners, and sets their `certificate_fault`.
pub(crate) fn translate(context: &mut Context<'_>, listeners: &mut [Listener]) -> Vec<Checked> {
    let owners = listeners
        .iter()
        .filter(|listener| listener.owns == Some(NodeListener::ProxyTls));
    let owned: Vec<String> = owners
        .map(|listener| listener.spec.hostname.clone())
        .collect();
    let mut certificates = BTreeMap::new();
    for listener in listeners
        .iter_mut()
        .filter(|listener| listener.spec.protocol == "HTTPS")
    {
        let references = listener.spec.tls.certificate_refs.iter();
        let resolved: Result<Vec<_>, Fault> = references
            .map(|reference| resolve(context, &listener.gateway, reference, &mut certificates))
            .collect();
        listener.certificate_fault = match &resolved {
            Ok(secrets) => secrets
                .is_empty()
                .then(|| Fault::new(INVALID, "tls.certificateRefs is empty")),
            Err(fault) => Some(fault.clone()),
        };

        let own = listener.spec.hostname.as_str();
        let secrets = resolved
            .into_iter()
            .flatten()
            .filter(|_| listener.refusal.is_none());
        for (at, secret) in secrets.enumerate() {
            let Some(Certificate { names, hosts, .. }) = certificates.get_mut(&secret) else {
                continue;
            };
            let common = names
                .iter()
                .filter_map(|name| hostname::intersect(own, name));
            // The first certificate also serves the hosts for which no certificate is valid.
            let wanted = common.chain((at == 0).then_some(own));
            hosts.extend(
                wanted
                    .filter(|host| !has_closer_owner(host, own, &owned))
                    .map(str::to_owned),
            );
        }
    }

    let mut checked = Vec::new();
    for (
        secret,
        Certificate {
            draft: mut certificate,
            mut hosts,
            ..
        },
    ) in certificates
    {
        let is_default = hosts.remove("");
        if is_default && hosts.is_empty() {
            hosts.insert(NO_HOST.to_owned());
        }
        for (at, part) in Vec::from_iter(hosts).chunks(HOSTS_MAX).enumerate() {
            certificate["hosts"] = json!(part);
            certificate["default"] = json!(is_default && at == 0);
            let rest = if at == 0 {
                secret.name.clone()
            } else {
                format!("{}_{at}", secret.name)
            };
            let draft = (
                Kind::Certificate,
                context.name(&secret.namespace, &rest),
                certificate.clone(),
            );
            checked.extend(context.check(&secret, &[draft]).unwrap_or_default());
        }
    }
    checked
}

/// True if a listener that is more specific than the one with the hostname `own` owns a host.
fn has_closer_owner(host: &str, own: &str, owned: &[String]) -> bool {
    owned
        .iter()
        .any(|other| hostname::covers(other, host) && !hostname::covers(other, own))
}

/// Returns the Secret that a Gateway names, and adds its certificate to `known`.
fn resolve(
    context: &mut Context<'_>,
    gateway: &ObjectKey,
    reference: &Reference,
    known: &mut BTreeMap<ObjectKey, Certificate>,
) -> Result<ObjectKey, Fault> {
    if !reference.is_to("", "Secret") {
        return Err(Fault::new(
            INVALID,
            format!("the certificate {} must be a Secret", reference.name),
        ));
    }

    let secret = reference.key(ResourceKind::Secret, gateway);
    context.check_grant(gateway, &secret)?;
    if known.contains_key(&secret) {
        return Ok(secret);
    }

    let Some(Body::Secret { chain, key }) = context.get(&secret).map(|object| &object.body) else {
        return Err(Fault::new(
            INVALID,
            format!("there is no {secret} of the type kubernetes.io/tls"),
        ));
    };

    let certificate = json!({"chain": chain, "key": key, "hosts": [NO_HOST]});
    let draft = (
        Kind::Certificate,
        context.name(&secret.namespace, &secret.name),
        certificate.clone(),
    );
    context
        .check(&secret, &[draft])
        .map_err(|message| Fault::new(INVALID, message))?;

    let names = dns_names(chain).unwrap_or_default();
    known.insert(
        secret.clone(),
        Certificate {
            draft: certificate,
            names,
            hosts: BTreeSet::new(),
        },
    );
    Ok(secret)
}

/// Returns the hostnames for which the first certificate of a chain is valid.
fn dns_names(chain: &str) -> Option<Vec<String>> {
    let (_, pem) = parse_x509_pem(chain.as_bytes()).ok()?;
    let leaf = pem.parse_x509().ok()?;
    let extension = leaf.subject_alternative_name().ok()??;
    let names = extension
        .value
        .general_names
        .iter()
        .filter_map(|name| match name {
            GeneralName::DNSName(host) => Some(host.to_ascii_lowercase()),
            _ => None,
        });
    Some(names.filter(|name| hostname::is_valid(name)).collect())
}
