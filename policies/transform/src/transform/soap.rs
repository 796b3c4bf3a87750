//! SOAP requests, and the errors of SOAP services.

use expression::Diagnostic;
use formats::SoapVersion;
use http::{HeaderName, HeaderValue, Method, StatusCode, header};
use model::Code;
use policy::{ErrorResponse, Exchange, Form, Reason};

/// The header with the action in SOAP 1.1.
const SOAP_ACTION: HeaderName = HeaderName::from_static("soapaction");
/// The maximum size of the fault details that clients get, as JSON. Parsed, they need up to 130
/// times as much.
const DETAIL_BYTES_MAX: usize = 16 << 10;

/// The head of SOAP requests.
#[derive(Debug)]
pub(crate) struct SoapRequest {
    content_type: HeaderValue,
    /// The `SOAPAction` of version 1.1.
    action: Option<HeaderValue>,
}

impl SoapRequest {
    pub(crate) fn new(version: SoapVersion, action: &str) -> Result<Self, Diagnostic> {
        let is_valid = action
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\\'));
        if !is_valid {
            return Err(invalid_action());
        }

        let content_type = base::header_value::from_text(version.content_type(action))
            .map_err(|_| invalid_action())?;
        let action =
            base::header_value::from_text(format!("\"{action}\"")).map_err(|_| invalid_action())?;
        Ok(Self {
            content_type,
            action: (version == SoapVersion::V1_1).then_some(action),
        })
    }

    /// Returns the name of the header with the action, if the version has one.
    pub(super) fn action_header(&self) -> Option<HeaderName> {
        self.action.is_some().then_some(SOAP_ACTION)
    }

    /// Changes the head of a request whose body has become an envelope.
    pub(super) fn prepare(&self, exchange: &mut Exchange<'_>) {
        exchange.new_method = Some(Method::POST);
        exchange.query = None;
        exchange
            .headers
            .insert(header::CONTENT_TYPE, self.content_type.clone());
        if let Some(action) = &self.action {
            exchange.headers.insert(SOAP_ACTION, action.clone());
        }
    }
}

fn invalid_action() -> Diagnostic {
    let message = "must be a URI, without spaces and quotes".to_owned();
    Diagnostic { column: 1, message }
}

/// Converts a SOAP fault to the client's error response. The reason is revealed if the fault blames
/// the client.
pub(super) fn problem(fault: &formats::Fault) -> ErrorResponse {
    if !fault.blames_client {
        return ErrorResponse::from_target(Reason::SoapFault);
    }
    let mut form = Form {
        status: Some(StatusCode::BAD_REQUEST),
        ..Form::default()
    };
    form.members
        .insert("fault".to_owned(), fault.code.clone().into());

    if let Some(json) = &fault.detail
        && json.len() <= DETAIL_BYTES_MAX
        && let Ok(detail) = serde_json::from_slice(json)
    {
        form.members.insert("fault_detail".to_owned(), detail);
    }
    ErrorResponse::refusal(
        Code::Invalid,
        Reason::SoapFault,
        fault.reason.clone(),
        Some(Box::new(form)),
    )
}
