//! The errors of a mapping.

use expression::{EvalError, InvalidJson};
use formats::{Fault, FormError, InvalidXml};
use policy::{helper::Expensive, message::reading::Ambiguous, support::Shortage};

/// Why a body can't be mapped.
#[derive(Debug, thiserror::Error)]
pub(super) enum MappingError {
    #[error("the body has more than {0} bytes")]
    TooLarge(usize),
    #[error("the memory for bodies is used up")]
    NoMemory,
    #[error("the body has a type that can't be changed")]
    UnsupportedType,
    #[error("the body is incomplete")]
    Incomplete,
    #[error("the body can't be decompressed")]
    Encoding,
    #[error("the body is not valid JSON: {0}")]
    Json(InvalidJson),
    #[error("the body is not valid XML: {0}")]
    Xml(InvalidXml),
    #[error("{0}")]
    Form(FormError),
    #[error("the service reports a fault: {code}: {reason}", code = .0.code, reason = .0.reason)]
    SoapFault(Box<Fault>),
    #[error("the body needs too much memory, or becomes too large in another format")]
    LargeResult,
    #[error("{0}")]
    Expression(EvalError),
    #[error("{0}")]
    Ambiguous(Ambiguous),
    #[error("the expressions take too long for this body")]
    TooMuchWork,
}

impl Expensive for MappingError {
    fn is_cost(&self) -> bool {
        matches!(self, Self::TooMuchWork)
    }
}

impl From<EvalError> for MappingError {
    fn from(error: EvalError) -> Self {
        if error.is_cost() {
            Self::TooMuchWork
        } else {
            Self::Expression(error)
        }
    }
}

impl From<Shortage> for MappingError {
    fn from(shortage: Shortage) -> Self {
        match shortage {
            Shortage::Limit => Self::LargeResult,
            Shortage::Memory => Self::NoMemory,
        }
    }
}
