//! The JSON body of a call to an LLM server. Servers differ in how they read duplicate members,
//! other spellings of names, and values of the wrong type. So the most expensive reading counts.

use expression::{Spelling, Value, write_json_text};
use policy::{Exchange, Refusal, message::new_body::correct_request};

use super::uncountable;

/// The maximum number of members of the body or of its `stream_options`. It limits the work.
const MEMBERS_MAX: usize = 256;
/// The maximum number of elements and members that are visited in a search.
const VISITS_MAX: usize = 50_000;
/// The fields with which some server limits its output.
const OUTPUT_LIMIT_FIELDS: [&str; 5] = [
    "max_tokens",
    "max_completion_tokens",
    "max_output_tokens",
    "max_new_tokens",
    "n_predict",
];
/// The fields with which a client asks for several choices (completions) for each prompt.
const CHOICE_COUNT_FIELDS: [&str; 3] = ["n", "n_cmpl", "best_of"];
/// The paths of images and audio in a part of a message.
const MEDIA_PATHS: [&str; 4] = [
    "image_url",
    "image_url.url",
    "input_audio.data",
    "source.data",
];

/// The members of an object, with their duplicates.
pub(super) struct RequestBody(Vec<(String, Value)>);

impl RequestBody {
    /// Reads the loaded body of a request.
    pub(super) fn new(exchange: &Exchange<'_>) -> Result<Self, Refusal> {
        Self::from_object(exchange.json_body().as_ref())
    }

    /// Collects the members of an object. Any other value counts as an empty object.
    fn from_object(object: Option<&Value>) -> Result<Self, Refusal> {
        let members: Vec<_> = object
            .and_then(Value::iter_members)
            .into_iter()
            .flatten()
            .take(MEMBERS_MAX + 1)
            .map(|(name, value)| (name.to_text().unwrap_or_default().into_owned(), value))
            .collect();
        if members.len() > MEMBERS_MAX {
            let subject = format!("a body with more than {MEMBERS_MAX} fields");
            return Err(uncountable(&subject));
        }
        Ok(Self(members))
    }

    /// Returns the values of a member in all spellings.
    fn values<'b>(&'b self, name: &'b str) -> impl Iterator<Item = &'b Value> {
        self.0
            .iter()
            .filter(move |(sent_name, _)| Spelling::Json.matches(sent_name, name))
            .map(|(_, value)| value)
    }

    /// Returns the value of a member that all servers read in the same way: it occurs once, in
    /// exactly this spelling.
    fn unambiguous_value(&self, name: &str) -> Option<&Value> {
        let (_, value) = self.0.iter().find(|(sent_name, _)| sent_name == name)?;
        (self.values(name).count() == 1).then_some(value)
    }

    /// True if some server reads the member as true.
    pub(super) fn is_truthy(&self, name: &str) -> bool {
        self.values(name).any(|value| {
            !value.is_null() && !matches!(value.to_text().as_deref(), Some("false" | "0"))
        })
    }

    /// Returns the maximum number of output tokens of one choice. `default` is assumed if the
    /// request sets no valid maximum. Only `fields`, which the endpoint is known to obey, can make
    /// the result smaller than that.
    pub(super) fn output_tokens_max(&self, fields: &[&str], default: u32) -> u32 {
        let is_limited = fields.iter().any(|name| {
            self.unambiguous_value(name)
                .and_then(parse_positive)
                .is_some()
        });
        let floor = if is_limited { 0 } else { default };
        OUTPUT_LIMIT_FIELDS
            .iter()
            .flat_map(|name| self.values(name))
            .filter(|value| !value.is_null())
            .map(|value| parse_positive(value).unwrap_or(default))
            .fold(floor, u32::max)
    }

    /// Returns the number of outputs: the choices for each prompt, times the prompts.
    pub(super) fn choices(&self) -> u32 {
        let per_prompt = CHOICE_COUNT_FIELDS
            .into_iter()
            .flat_map(|name| self.values(name))
            .filter_map(parse_positive)
            .fold(1, u32::max);
        // A list of numbers is one prompt of tokens.
        let prompts = self
            .values("prompt")
            .filter_map(Value::iter_elements)
            .flatten()
            .take(VISITS_MAX)
            .filter(|prompt| prompt.as_int().is_none())
            .count()
            .max(1);
        per_prompt.saturating_mul(super::saturate(prompts as u64))
    }

    /// Returns the size of the images and audio in the messages. Documents don't count, because
    /// they may be text.
    pub(super) fn media_bytes(&self) -> u64 {
        let mut bytes = 0;
        let mut visits = 0;
        // The lists that are yet to be searched. A message or a part can nest more parts in
        // `content`.
        let mut lists: Vec<Value> = ["messages", "input"]
            .iter()
            .filter_map(|name| self.unambiguous_value(name))
            .cloned()
            .collect();
        while let Some(list) = lists.pop() {
            let parts = list.iter_elements().into_iter().flatten();
            for part in parts.take(VISITS_MAX - visits) {
                visits += 1;
                bytes += media_bytes_in_part(&part);
                lists.extend(part.member("content"));
            }
        }
        bytes
    }

    /// Sets `stream_options.include_usage` in the request. Returns `true` if the client has not
    /// asked for it.
    pub(super) fn ask_for_usage(&self, exchange: &mut Exchange<'_>) -> Result<bool, Refusal> {
        let options = Self::from_object(self.unambiguous_value("stream_options"))?;
        let include_usage = options
            .unambiguous_value("include_usage")
            .and_then(Value::as_bool);
        if include_usage == Some(true) {
            return Ok(false);
        }

        let new_options = options.to_json_with("include_usage", b"true");
        let body = self.to_json_with("stream_options", &new_options);
        let length = body.len();
        if let Some(upload) = exchange.body.as_mut() {
            upload
                .replace(body.into())
                .map_err(|_| Refusal::no_memory("to ask for the usage"))?;
        }
        correct_request(exchange.headers, length);
        Ok(true)
    }

    /// Returns the object as JSON, in which this member replaces all its spellings.
    fn to_json_with(&self, name: &str, value: &[u8]) -> Vec<u8> {
        let mut json = vec![b'{'];
        for (member, member_value) in &self.0 {
            if Spelling::Json.matches(member, name) {
                continue;
            }
            write_json_text(member, &mut json);
            json.push(b':');
            member_value.write_json(&mut json);
            json.push(b',');
        }

        write_json_text(name, &mut json);
        json.push(b':');
        json.extend_from_slice(value);
        json.push(b'}');
        json
    }
}

/// Returns the size of the images and audio in one part of a message, without nested parts.
fn media_bytes_in_part(part: &Value) -> u64 {
    let is_image = part
        .member("type")
        .is_some_and(|kind| kind.to_json() == b"\"image\"");
    // `source.data` can also hold a document.
    MEDIA_PATHS
        .into_iter()
        .filter(|path| is_image || *path != "source.data")
        .filter_map(|path| member_at(part, path))
        .filter_map(|value| Some(value.as_text()?.len() as u64))
        .sum()
}

/// Returns the member at a path such as `source.data`.
fn member_at(object: &Value, path: &str) -> Option<Value> {
    path.split('.')
        .try_fold(object.clone(), |value, name| value.member(name))
}

/// Parses a number or a numeric string, and rounds it up. Returns `None` if it is less than 1.
#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
fn parse_positive(value: &Value) -> Option<u32> {
    let number: f64 = value.to_text()?.trim().parse().ok()?;
    (number >= 1.0).then_some(number.ceil() as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(json: String) -> Result<RequestBody, Refusal> {
        RequestBody::from_object(Some(&Value::from_json(json).unwrap()))
    }

    #[test]
    fn only_the_images_and_audio_in_unambiguous_messages_are_media() {
        for (json, bytes) in [
            (r#"{"messages":[{"content":[{"image_url":"abc"}]}]}"#, 3),
            (
                r#"{"input":[{"image_url":{"url":"abc"}},{"image_url":"d"}]}"#,
                4,
            ),
            (r#"{"messages":[{"input_audio":{"data":"abc"}}]}"#, 3),
            (
                r#"{"messages":[{"type":"image","source":{"data":"abc"}}]}"#,
                3,
            ),
            (r#"{"messages":[{"source":{"data":"abc"}}]}"#, 0),
            (r#"{"messages":[{"image_url":"abc"}],"Messages":[]}"#, 0),
            (r#"{"Messages":[{"image_url":"abc"}]}"#, 0),
            (r#"{"tools":[{"image_url":"abc"}]}"#, 0),
        ] {
            assert_eq!(
                parse(json.to_owned()).unwrap().media_bytes(),
                bytes,
                "{json}"
            );
        }
    }

    #[test]
    fn the_work_for_a_body_is_limited() {
        let with_members =
            |count: usize| parse(format!("{{{}}}", vec![r#""a":1"#; count].join(",")));
        assert!(with_members(256).is_ok() && with_members(257).is_err());

        let parts = r#""","#.repeat(VISITS_MAX - 2);
        let json = format!(
            r#"{{"messages":[{parts}{{"content":[{{"image_url":"a"}},{{"image_url":"bc"}}]}}],
                "prompt":[{parts}"","",""]}}"#
        );
        let body = parse(json).unwrap();
        assert_eq!(body.media_bytes(), 1);
        assert_eq!(body.choices() as usize, VISITS_MAX);
    }
}
