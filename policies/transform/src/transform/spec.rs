//! The config of the policy.

mod removal;

use std::collections::BTreeMap;

use formats::SoapVersion;
use model::{
    policy::Reference,
    route::{HeaderChanges, QueryChanges, ResponseHeaderChanges},
};
use policy::Review;
use schemars::JsonSchema;
use serde::Deserialize;

pub(crate) use self::removal::{Hiding, Removals};
use super::format::{FormSpec, Format, XmlSpec};

/// Changes bodies, headers, queries and statuses, and converts JSON, XML and forms. Values of
/// headers and parameters are texts with expressions in braces. All other values are expressions.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// Changes to requests before they are forwarded.
    pub(crate) request: Option<RequestSpec>,
    /// Changes to responses before the client gets them. Errors of the gateway itself are not
    /// changed.
    pub(crate) response: Option<MappingSpec>,
}

impl Spec {
    pub(super) fn removals(&self) -> Removals<'_> {
        Removals::new(self.request.as_ref(), self.response.as_ref())
    }
}

/// Changes to requests.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub(crate) struct RequestSpec {
    /// A condition (an expression). Other requests pass unchanged. The default is all requests.
    #[schemars(extend("x-text" = "expression"))]
    when: Option<String>,
    /// The format of forwarded bodies: `json`, `xml` or `form`. By default, unchanged.
    pub(super) to: Option<Format>,
    /// How XML becomes JSON, and back.
    pub(super) xml: Option<XmlSpec>,
    /// How forms become JSON.
    form: Option<FormSpec>,
    /// Set by the policy `soap`.
    #[serde(skip)]
    pub(super) soap: Option<SoapVersion>,
    /// Changes to members of a JSON body, in this order: `remove`, `rename`, `set`.
    edit: Option<EditSpec>,
    /// An expression for the whole body, instead of `edit`.
    #[schemars(extend("x-text" = "expression"))]
    body: Option<String>,
    /// Changes to the headers, as in a route: `remove`, `set` and `add`. Values may contain
    /// expressions in braces.
    #[serde(default)]
    headers: HeaderChanges,
    /// Changes to the query: `remove`, `set` and `add`. An expression whose result is a list
    /// repeats the parameter: `ids: "{[1, 2]}"`.
    #[serde(default)]
    query: QueryChanges,
    /// The maximum size of a body that is read.
    #[serde(with = "model::size::Text", default = "max_default")]
    #[schemars(extend("x-maximum" = "16MiB"))]
    max: u64,
    /// What to do with a request whose body is larger than `max`: `refuse` it with 413, or let it
    /// `pass` unchanged. The default is `refuse`.
    #[serde(default)]
    larger: Otherwise,
    /// What to do if the body is not valid JSON, although its type says so: `refuse` it with 400
    /// (request) or 502 (response), or let it `pass` unchanged. The default is `refuse`.
    #[serde(default)]
    invalid: Otherwise,
    /// What happens to bodies that have another type than JSON: `refuse` them with 415, or let them
    /// `pass`. Many targets read JSON whatever its type says. The default is `refuse` with `edit`
    /// or `body`, otherwise `pass`.
    other: Option<Otherwise>,
}

/// Changes to responses.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub(crate) struct MappingSpec {
    /// A condition (an expression). Other responses pass unchanged. By default, responses with 2xx
    /// are changed, and the others only lose removed members.
    #[schemars(extend("x-text" = "expression"))]
    pub(super) when: Option<String>,
    /// The format of bodies for clients: `json`, `xml`, `form`, or a list from which `Accept`
    /// chooses. By default, unchanged.
    #[serde(default)]
    pub(super) to: FormatsSpec,
    /// How XML becomes JSON, and back.
    pub(super) xml: Option<XmlSpec>,
    /// How forms become JSON.
    pub(super) form: Option<FormSpec>,
    /// Set by the policy `soap`.
    #[serde(skip)]
    pub(super) soap: Option<SoapVersion>,
    /// Changes to members of a JSON body, in this order: `remove`, `rename`, `set`.
    pub(super) edit: Option<EditSpec>,
    /// An expression for the whole body, instead of `edit`.
    #[schemars(extend("x-text" = "expression"))]
    pub(super) body: Option<String>,
    /// An expression for the status, from 200 to 599. By default, unchanged.
    #[schemars(extend("x-text" = "expression"))]
    pub(super) status: Option<String>,
    /// Changes to the headers, as in a route: `remove`, `set` and `add`. Values may contain
    /// expressions in braces.
    #[serde(default)]
    #[schemars(with = "ResponseHeaderChanges")]
    pub(super) headers: HeaderChanges,
    /// Only requests have a query.
    #[serde(skip)]
    pub(super) query: QueryChanges,
    /// The maximum size of a body that is read.
    #[serde(with = "model::size::Text", default = "max_default")]
    #[schemars(extend("x-maximum" = "16MiB"))]
    pub(super) max: u64,
    /// What to do with a response whose body is larger than `max`: `refuse` it with 502, or let it
    /// `pass` unchanged. The default is `refuse`.
    #[serde(default)]
    pub(super) larger: Otherwise,
    /// What to do if the body is not valid JSON, although its type says so: `refuse` it with 400
    /// (request) or 502 (response), or let it `pass` unchanged. The default is `refuse`.
    #[serde(default)]
    pub(super) invalid: Otherwise,
    /// What happens to bodies that have another type than JSON, if `edit` or `body` would change
    /// them: `refuse` them with 502, or let them `pass`. By default, data such as XML or CSV is
    /// refused, and so are pages, text, events and WebSocket if the policy removes members.
    pub(super) other: Option<Otherwise>,
}

/// The formats that a client can choose.
#[derive(Deserialize, JsonSchema)]
#[serde(untagged, expecting = "json, xml or form, or a list of them")]
#[schemars(inline)]
pub(super) enum FormatsSpec {
    One(Format),
    Several(Vec<Format>),
}

impl Default for FormatsSpec {
    fn default() -> Self {
        Self::Several(Vec::new())
    }
}

impl FormatsSpec {
    pub(super) fn into_vec(self) -> Vec<Format> {
        match self {
            Self::One(format) => vec![format],
            Self::Several(formats) => formats,
        }
    }
}

/// Changes to members of a JSON body, made in this order. `customer.mail` names the member `mail`
/// of `customer`, and `items[].price` the price of each item. Everything else stays unchanged, byte
/// for byte.
#[derive(Deserialize, JsonSchema, Default)]
#[serde(deny_unknown_fields, default)]
#[schemars(inline)]
pub(super) struct EditSpec {
    /// Members to remove.
    #[schemars(extend("x-text" = "plain"))]
    pub(super) remove: Vec<String>,
    /// Members with their new names, without the path: `{customer.mail: email}` makes
    /// `customer.email`.
    #[schemars(extend("x-text" = "plain"))]
    pub(super) rename: BTreeMap<String, String>,
    /// Members with expressions for their values. The expressions read the original body.
    #[schemars(extend("x-text" = "expression"))]
    pub(super) set: BTreeMap<String, String>,
}

/// What to do with a message whose body can't be changed.
#[derive(Debug, Deserialize, JsonSchema, Default, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub(super) enum Otherwise {
    /// The client gets an error.
    #[default]
    Refuse,
    /// The whole message passes unchanged.
    Pass,
}

impl EditSpec {
    /// Refuses wildcards, JSONPath and JSON Pointers, which would be read as names of members.
    fn review(&self, path: &str, review: &mut Review) {
        let members = self
            .remove
            .iter()
            .chain(self.rename.keys())
            .chain(self.set.keys());
        for member in members {
            // A `*` is allowed in a quoted name such as `['*']`.
            let has_wildcard = member.contains('*') && !member.contains("['");
            let is_json_path = member.starts_with("$.") || member.starts_with("$[");
            let is_json_pointer = member.starts_with('/');
            if has_wildcard || is_json_path || is_json_pointer {
                let message = format!(
                    "{member:?} would be read literally: write a path such as customer.mail or \
                     items[].price, or ['NAME'] for a literal name"
                );
                review.refuse(path, message);
            }
        }
    }
}

impl RequestSpec {
    /// Refuses names that would match nothing.
    pub(crate) fn review(&self, review: &mut Review) {
        review.refuse_wildcards("request.headers.remove", &self.headers.remove);
        review.refuse_wildcards("request.query.remove", &self.query.remove);
        if let Some(edit) = &self.edit {
            edit.review("request.edit", review);
        }
    }

    /// Returns the references to secrets.
    pub(crate) fn references(&self) -> Vec<Reference> {
        [
            self.headers.references("request.headers"),
            self.query.references("request.query"),
        ]
        .concat()
    }

    /// True if `to` names another format than XML.
    pub(crate) fn converts_to_json_or_form(&self) -> bool {
        matches!(self.to, Some(Format::Json | Format::Form))
    }

    /// Wraps request bodies in SOAP envelopes.
    pub(crate) fn wrap(&mut self, version: SoapVersion, namespaces: &BTreeMap<String, String>) {
        self.soap = Some(version);
        self.to = Some(Format::Soap);
        self.xml
            .get_or_insert_default()
            .namespaces
            .extend(namespaces.clone());
    }
}

impl MappingSpec {
    /// Refuses names that would match nothing.
    pub(crate) fn review(&self, review: &mut Review) {
        review.refuse_wildcards("response.headers.remove", &self.headers.remove);
        if let Some(edit) = &self.edit {
            edit.review("response.edit", review);
        }
    }

    /// Unwraps response bodies from their SOAP envelopes. By default, they become JSON.
    pub(crate) fn unwrap_envelope(
        &mut self,
        version: SoapVersion,
        namespaces: &BTreeMap<String, String>,
    ) {
        self.soap = Some(version);
        if matches!(&self.to, FormatsSpec::Several(formats) if formats.is_empty()) {
            self.to = FormatsSpec::One(Format::Json);
        }
        self.xml
            .get_or_insert_default()
            .namespaces
            .extend(namespaces.clone());
    }
}

fn max_default() -> u64 {
    1024 * 1024
}

impl From<RequestSpec> for MappingSpec {
    fn from(spec: RequestSpec) -> Self {
        let changes_body = spec.edit.is_some() || spec.body.is_some();
        Self {
            when: spec.when,
            to: spec.to.map_or_else(FormatsSpec::default, FormatsSpec::One),
            xml: spec.xml,
            form: spec.form,
            soap: spec.soap,
            edit: spec.edit,
            body: spec.body,
            status: None,
            headers: spec.headers,
            query: spec.query,
            max: spec.max,
            larger: spec.larger,
            invalid: spec.invalid,
            other: spec.other.or(changes_body.then_some(Otherwise::Refuse)),
        }
    }
}
