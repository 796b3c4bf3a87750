//! Parses bodies. Input that applications could parse differently is an error.

pub(crate) mod form;
mod guess;
mod json;
mod media_type;
mod multipart;
mod xml;

use self::media_type::MediaType;
use crate::{
    arguments::Arguments,
    request::{Body, Request, Syntax},
    unclear::Unclear,
};

/// The maximum nesting depth of JSON and XML.
const DEPTH_MAX: usize = 128;
const TOO_DEEP: Unclear = Unclear::Malformed("its body is nested more than 128 levels deep");

impl Request {
    /// Returns the syntax of the body, by the headers. The body is needed unless it is
    /// [`Syntax::None`].
    ///
    /// # Errors
    /// If applications may understand `Content-Type` in different ways.
    pub fn body_syntax(&self) -> Result<Syntax, Unclear> {
        Ok(syntax(self.media_type()?.as_ref()))
    }

    /// Reads the body, which is not compressed. The future does no I/O, but yields often.
    ///
    /// # Errors
    /// If applications may read the body in different ways.
    pub async fn read_body(&mut self, raw: Vec<u8>) -> Result<(), Unclear> {
        let media_type = self.media_type()?;
        let syntax = syntax(media_type.as_ref());
        if raw.is_empty() || syntax == Syntax::None {
            return Ok(());
        }
        let is_json = syntax == Syntax::Json;
        let mut arguments = if is_json { Arguments::for_json() } else { Arguments::new(self.query.len()) };
        let mut body = Body { syntax, ..Body::default() };
        match syntax {
            Syntax::None => {}
            Syntax::Form => {
                form::read(&raw, &mut arguments).await?;
                form::check_charset(&arguments)?;
                // `curl -d` labels any body as a form, so applications accept JSON and XML here.
                read_document(&raw, Syntax::guess(&raw), &mut body).await?;
            }
            Syntax::Multipart => {
                let boundary = media_type.as_ref().and_then(|media_type| media_type.parameter("boundary"));
                multipart::read(&raw, boundary.unwrap_or_default(), &mut arguments, &mut body).await?;
                form::check_charset(&arguments)?;
            }
            Syntax::Json => json::read(&raw, &mut arguments).await?,
            Syntax::Xml => {
                let charset = media_type.as_ref().and_then(|media_type| media_type.parameter("charset"));
                xml::read(&raw, charset, &mut body).await?;
            }
        }
        if body.arguments.is_empty() {
            body.arguments = arguments.into_fields();
        } else {
            arguments.fields().iter().for_each(|(name, value)| body.arguments.push(name, value));
        }
        self.body = Body { raw, ..body };
        Ok(())
    }

    /// Parses a body by its content, because `Content-Type` names a type that is not inspected.
    /// Syntax errors are tolerated, since the body may really have the declared type.
    ///
    /// # Errors
    /// If the body exceeds a limit, or is XML with a document type or a charset that is not allowed.
    pub async fn read_hidden_body(&mut self, raw: Vec<u8>) -> Result<(), Unclear> {
        let syntax = Syntax::guess(&raw);
        let mut body = Body { syntax, ..Body::default() };
        match syntax {
            Syntax::None | Syntax::Multipart => return Ok(()),
            Syntax::Json | Syntax::Xml => read_document(&raw, syntax, &mut body).await?,
            Syntax::Form => {
                let mut arguments = Arguments::for_json();
                form::read(&raw, &mut arguments).await?;
                body.arguments = arguments.into_fields();
            }
        }
        self.body = Body { raw, ..body };
        Ok(())
    }

    fn media_type(&self) -> Result<Option<MediaType>, Unclear> {
        let mut headers = self.headers.iter().filter(|header| header.name == b"content-type");
        let first = headers.next();
        if headers.next().is_some() {
            return Err(Unclear::Malformed("it has two Content-Type headers"));
        }
        first.map(|header| MediaType::parse(&header.value)).transpose()
    }
}

/// Parses a body that looks like JSON or XML, and tolerates syntax errors.
async fn read_document(raw: &[u8], syntax: Syntax, body: &mut Body) -> Result<(), Unclear> {
    let wide = guess::decode_wide(raw).await;
    let text = wide.as_ref().map_or(raw, String::as_bytes);
    match syntax {
        Syntax::Json => {
            let mut arguments = Arguments::for_json();
            json::read_tolerantly(text, &mut arguments).await?;
            body.arguments = arguments.into_fields();
            Ok(())
        }
        Syntax::Xml => xml::read_tolerantly(text, body).await,
        Syntax::None | Syntax::Form | Syntax::Multipart => Ok(()),
    }
}

fn syntax(media_type: Option<&MediaType>) -> Syntax {
    // Some frameworks read a body without a type as a form.
    let Some(media_type) = media_type else { return Syntax::Form };
    match media_type.essence() {
        // Some frameworks compare only a prefix.
        name if name.starts_with("application/x-www-form-urlencoded") => Syntax::Form,
        "text/json" | "application/json" | "application/csp-report" => Syntax::Json,
        "text/xml" | "application/xml" => Syntax::Xml,
        name if name.starts_with("multipart/") => Syntax::Multipart,
        name if name.ends_with("+json") => Syntax::Json,
        name if name.ends_with("+xml") => Syntax::Xml,
        _ => Syntax::None,
    }
}

#[cfg(test)]
mod tests;
