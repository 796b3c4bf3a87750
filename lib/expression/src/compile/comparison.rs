//! Warns about comparisons of a variable with a constant that it never matches.
//!
//! Bodies, claims and most variables of loops are not checked. In a rule of `authorize`, and in the
//! `when` of an entry in `upstreams` that refuses requests, such a constant is an error. A regex
//! only gets the warning, because its other alternatives may work.

use regex_syntax::hir::{Hir, HirKind, Look};

use super::{
    Compiler,
    domain::{LOWER_CASE, Test},
};
use crate::{Domain, Value, compiled_expr::CompiledExpr, eval_error::Span, syntax::Relation};

impl Compiler<'_> {
    /// Checks `expr` if it is a comparison. Its operands have been checked already.
    pub(super) fn check_comparison(&mut self, expr: &CompiledExpr) {
        match expr {
            CompiledExpr::Compare(relation, operands, span) => {
                let (left, right) = &**operands;
                let test = match relation {
                    Relation::In => return self.check_in(left, right, *span),
                    Relation::Equal | Relation::NotEqual => Test::Equals,
                    _ => Test::Order,
                };
                self.check_operands(left, test, right, *span);
                self.check_operands(right, test, left, *span);
            }
            CompiledExpr::Call(function, arguments, span) => {
                let test = match function.name {
                    "startsWith" => Test::StartsWith,
                    "endsWith" => Test::EndsWith,
                    "contains" => Test::Contains,
                    _ => return,
                };
                if let [value, part] = &**arguments {
                    self.check_operands(value, test, part, *span);
                }
            }
            CompiledExpr::Matches(search, span) => {
                if let Ok(tree) = base::regex::parse(search.regex.as_str())
                    && let Some(reason) = self.regex_mismatch(&search.input, Test::Contains, &tree)
                {
                    let message = format!("a part of the regex never matches: {reason}");
                    self.report_warning(*span, message);
                }
            }
            _ => {}
        }
    }

    /// Checks the key of the name with this index in the program, if that name is a header.
    pub(super) fn check_header_name(&mut self, index: usize, span: Span) {
        let name = &self.names[index];
        // RFC 9110, section 5.6.2, except `*`, which is meant as a wildcard.
        let is_token = |char: char| char.is_ascii_alphanumeric() || "!#$%&'+-.^_`|~".contains(char);
        if name.domain == Domain::Header && name.key().is_some_and(|key| !key.chars().all(is_token))
        {
            self.report_mismatch(span, "no header has this name; write one name, as 'x-team'");
        }
    }

    fn check_operands(
        &mut self,
        value: &CompiledExpr,
        test: Test,
        other: &CompiledExpr,
        span: Span,
    ) {
        if let CompiledExpr::Constant(constant) = other
            && let Some(reason) = self.mismatch(value, test, constant)
        {
            self.report_mismatch(span, format!("the constant never matches: {reason}"));
        }

        if let CompiledExpr::Variable(index) = other
            && let Some(list) = self.constant_lists.get(index)
        {
            let elements = list.list().into_iter().flatten();
            let reasons = elements
                .map(|element| self.mismatch(value, test, &element))
                .collect();
            self.report_first_element(reasons, span);
        }
    }

    fn check_in(&mut self, value: &CompiledExpr, collection: &CompiledExpr, span: Span) {
        self.check_operands(collection, Test::HasElement, value, span);

        let mismatch = |constant: &Value| self.mismatch(value, Test::Equals, constant);
        let mut reasons = Vec::new();
        match collection {
            CompiledExpr::Constant(constants) => {
                let elements = constants.list().into_iter().flatten();
                reasons.extend(elements.map(|element| mismatch(&element)));
                let members = constants.object_members().into_iter().flatten();
                reasons.extend(members.map(|(key, _)| mismatch(&key)));
            }
            CompiledExpr::List(elements, _) => {
                reasons.extend(elements.iter().map(|element| match &element.value {
                    CompiledExpr::Constant(constant) => mismatch(constant),
                    _ => None,
                }));
            }
            _ => {}
        }
        self.report_first_element(reasons, span);
    }

    /// Reports the first element that never matches. One warning is enough for a long list.
    fn report_first_element(&mut self, reasons: Vec<Option<String>>, span: Span) {
        for (index, reason) in reasons.into_iter().enumerate() {
            if let Some(reason) = reason {
                let message = format!("element {} never matches: {reason}", index + 1);
                return self.report_mismatch(span, message);
            }
        }
    }

    /// Says why `value` never passes the test. Returns `None` if in doubt.
    fn mismatch(&self, value: &CompiledExpr, test: Test, constant: &Value) -> Option<String> {
        match value {
            CompiledExpr::Fact(index, _) | CompiledExpr::Entry(index, ..) => {
                let name = &self.names[*index];
                let may_be_list = name.domain == Domain::Header
                    && name
                        .key()
                        .is_none_or(|key| key.eq_ignore_ascii_case("set-cookie"));
                if may_be_list {
                    return None;
                }
                name.domain.mismatch(test, constant)
            }
            CompiledExpr::Optional(_) => Some("the value is optional; add orValue()".to_owned()),
            CompiledExpr::Call(function, arguments, _) => match (function.name, &**arguments) {
                ("size" | "int" | "uint" | "double", _) => Domain::Number.mismatch(test, constant),
                ("string" | "trim", _) => Domain::Text.mismatch(test, constant),
                ("lowerAscii" | "upperAscii", [inner]) => {
                    self.case_mismatch(function.name, inner, test, constant)
                }
                (
                    "orValue",
                    [
                        CompiledExpr::Optional(inner),
                        CompiledExpr::Constant(default),
                    ],
                ) => {
                    let may_default_pass = match (default.as_text(), constant.as_text()) {
                        (Some(default), Some(constant)) => test.passes(&default, &constant),
                        _ => test != Test::Equals || default == constant,
                    };
                    if may_default_pass {
                        return None;
                    }
                    self.mismatch(inner, test, constant)
                }
                _ => None,
            },
            _ => None,
        }
    }

    /// Like [`Self::mismatch`], for the literals of a regex, except optional ones. `test` applies
    /// to a literal at the beginning of `tree`.
    fn regex_mismatch(&self, value: &CompiledExpr, mut test: Test, tree: &Hir) -> Option<String> {
        match tree.kind() {
            HirKind::Literal(literal) => {
                let text = std::str::from_utf8(&literal.0).ok()?;
                // A regex is the way to say that a wildcard or a placeholder is literal.
                if text.contains(['*', '{', ':']) {
                    return None;
                }
                self.mismatch(value, test, &text.into())
            }
            HirKind::Concat(parts) => {
                for part in parts {
                    if let Some(reason) = self.regex_mismatch(value, test, part) {
                        return Some(reason);
                    }
                    test = match part.kind() {
                        HirKind::Look(Look::Start) => Test::StartsWith,
                        _ => Test::Contains,
                    };
                }
                None
            }
            HirKind::Repetition(repetition) if repetition.min == 0 => None,
            kind => kind
                .subs()
                .iter()
                .find_map(|part| self.regex_mismatch(value, test, part)),
        }
    }

    /// Like [`Self::mismatch`], for `inner.lowerAscii()` or `inner.upperAscii()`.
    fn case_mismatch(
        &self,
        function: &str,
        inner: &CompiledExpr,
        test: Test,
        constant: &Value,
    ) -> Option<String> {
        let Some(text) = constant.as_text().filter(|_| test != Test::Order) else {
            return Domain::Text.mismatch(test, constant);
        };
        let lower = text.to_ascii_lowercase();
        let upper = text.to_ascii_uppercase();
        match function {
            "lowerAscii" if text != lower => Some(LOWER_CASE.to_owned()),
            "upperAscii" if text != upper => Some("the value is always in upper case".to_owned()),
            // The default of `orValue` can have mixed case.
            _ if matches!(inner, CompiledExpr::Call(..)) => None,
            _ => self.mismatch(inner, test, &upper.into()).and(self.mismatch(
                inner,
                test,
                &lower.into(),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{Domain, Program, Scope, Template};

    fn warnings(text: &str) -> Vec<String> {
        let scope = Scope::new().request().response().value("body");
        let scope = scope.value_in("caller.groups", Domain::Names);
        let program = Program::compile(text, &scope).unwrap();
        program.warnings().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_constant_that_never_matches_gets_one_warning() {
        for (text, reason) in [
            ("request.path in ['/admin', '/admin/*']", "element 2"),
            ("request.path in [body.path, 'admin']", "element 2"),
            ("request.path.startsWith('admin')", "begins with"),
            (
                "request.path.lowerAscii().startsWith('admin')",
                "begins with",
            ),
            ("request.path.lowerAscii() == '/Admin'", "lower case"),
            ("request.path.contains('?debug=')", "no query"),
            ("request.path.matches('^admin')", "begins with"),
            ("request.path.matches('/a.*[?]debug')", "no query"),
            ("request.method.matches('delete')", "upper case"),
            ("request.method.matches('^(put|delete)$')", "upper case"),
            ("request.method.matches('^(PUT|delete)$')", "upper case"),
            ("request.path.matches('^(admin|staff)')", "begins with"),
            ("request.path.matches('^/admin|^staff')", "begins with"),
            (
                "['admin', 'x'].exists(p, request.path.startsWith(p))",
                "begins with",
            ),
            (
                "['PUT', 'delete'].exists(m, request.method == m)",
                "element 2",
            ),
            ("['Admin'].all(i, g, g in caller.groups)", "lower case"),
            ("request.path == '/%61dmin'", "decoded"),
            ("request.path == '/%7Eadmin'", "decoded"),
            ("request.path.contains('%2E')", "`raw_path`"),
            ("request.path.endsWith('*.php')", "wildcard"),
            ("request.path == '/users/{id}'", "parameter"),
            ("request.path == '/a b'", "encoded"),
            ("request.path == '/%c3%bc'", "escapes"),
            ("'delete' != request['method']", "upper case"),
            ("request.method in {'get': 1}", "upper case"),
            ("request.method == 'GET|PUT'", "no method"),
            ("request.method == ['GET']", "in LIST"),
            ("request.scheme == 'wss'", "https"),
            ("request.host == 'API.example'", "lower case"),
            ("request.host.endsWith(':8080')", "no port"),
            ("request.authority == 'https://a.example'", "scheme"),
            ("request.port == '8080'", "quotes"),
            ("request.query_string.startsWith('?a')", "leading"),
            ("request.address == '10.0.0.0/8'", "range"),
            ("request.address == '0:0:0:0:0:0:0:1'", "shortest"),
            ("request.query.page > 1", "int()"),
            ("request.cookies.?a.orValue('') == true", "quotes"),
            ("request.query.?a == 'b'", "orValue"),
            ("request.headers.a == null", "has()"),
            ("':path' in request.headers", "no header"),
            ("response.status == 5", "three digits"),
            ("caller.groups == 'admin'", "in LIST"),
            ("body.exists(a, 'Admin' in caller.groups)", "lower case"),
        ] {
            let found = warnings(text);
            assert!(
                found.len() == 1 && found[0].contains(reason),
                "{text}: {found:?}"
            );
        }
    }

    #[test]
    fn a_comparison_that_can_match_gets_no_warning() {
        for text in [
            "request.method.lowerAscii() == 'get'",
            "request.host.upperAscii() == 'A.EXAMPLE'",
            "true // request.method == 'get'",
            "body.request.method == 'get'",
            "body.exists(request, request.method == 'get')",
            "request.path.contains('*') || request.path.endsWith('.php')",
            "request.path.lowerAscii().contains('%2f')",
            "request.path == '/v1/projects/-:search'",
            "'admin /a'.contains(request.path)",
            "request.host == '[::1]' || request.host.endsWith('.example')",
            "request.authority == 'a.example:8080'",
            "request.path.matches('/[*]') || request.path.matches('^/?admin')",
            "request.method.matches('(?i)^delete$')",
            "request.path.matches('(^|/)(admin|staff)([?].*)?$')",
            "request.path.matches('^/(admin|staff)') || request.path.contains('%252E')",
            "['a'].exists(p, p == 'a') && body.exists(p, request.path == p)",
            "['a'].exists(p, body.exists(p, request.path == p))",
            "['/a'].exists(i, p, request.port == i && request.path == p)",
            "request.scheme.endsWith('s')",
            "request.port == 80.0 && response.status < 1000",
            "request.address.startsWith('10.')",
            "request.?address.orValue('unknown') == 'unknown'",
            "request.query.?a.orValue(null) == null",
            "int(request.query.a) == 1",
            "request.headers['X-Team'] == '*'",
            "'a=b' in response.headers['Set-Cookie']",
            "caller.groups == [] || 'pay.admins' in caller.groups",
        ] {
            assert_eq!(warnings(text), [""; 0], "{text}");
        }
    }

    #[test]
    fn the_column_of_a_warning_counts_from_the_start_of_the_template() {
        let scope = Scope::new().request();
        let program = Program::compile("request.port == ''", &scope).unwrap();
        let template = Template::compile("ab{request.port == ''}", &scope).unwrap();
        assert_eq!(
            template.warnings()[0].column,
            program.warnings()[0].column + 3
        );
    }
}
