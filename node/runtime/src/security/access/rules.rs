//! Rights, rules and roles. A right is what a request needs. A rule, such as `read:orders`, gives rights to a principal (a named
//! client). A role is a short name for several rules. This module does no I/O.
use corduroy_log::{LogError, PEOPLE_TOPIC, TOPIC_NAME_BYTES, check_cursor_name, check_topic_name};
use std::{collections::BTreeSet, fmt};

/// Bytes of an invalid rule that an error quotes. Texts in requests can have megabytes.
const QUOTED_BYTES: usize = 63;
/// Maximum length of the name of a tenant.
const TENANT_BYTES: usize = 64;

/// Roles: short names for several rules. The roles `admin` and `metrics` are not listed, because each is a single rule with that name.
const ROLES: [(&str, &[&str]); 3] = [
    ("operator", &["read:*", "write:webhook", "cursor:*", "operate", "metrics"]),
    ("writer", &["read:*", "write:*", "metrics"]),
    ("reader", &["read:*", "metrics"]),
];

/// What a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right<'a> {
    /// Read metrics, errors, and the status of nodes.
    Metrics,
    /// Read this topic, or query this service. Topics of the nodes, whose names begin with `_`,
    /// need [`Right::Admin`]. Nobody may read `_people`.
    Read(&'a str),
    /// Append to this topic, or send commands to this service.
    Write(&'a str),
    /// As [`Right::Read`] for this service, but the rule `read:SERVICE/TENANT` is enough. For a route that itself limits a tenant to
    /// its own data: see `Caller::for_tenant`. No built-in route, and no other port, accepts the rules of a tenant.
    TenantRead(&'a str),
    /// As [`Right::TenantRead`], for commands and the rule `write:SERVICE/TENANT`.
    TenantWrite(&'a str),
    /// Join the groups and change the cursors of this consumer, in topics that the principal may read. A group or cursor belongs
    /// to the consumer `NAME` if it is called `NAME` or `NAME/...`. Each principal has this right for its own name.
    Cursor(&'a str),
    /// Handle dead letters, and see timers and webhooks. Commands to a service need [`Right::Write`], too.
    Operate,
    /// Create and delete topics, and change access. Includes all other rights.
    Admin,
}

/// The consumer that a cursor or a group belongs to, for [`Right::Cursor`].
pub fn consumer_of(cursor: &str) -> &str {
    cursor.split('/').next().unwrap_or_default()
}

/// Whether a rule can have this as the name of a consumer, or as its beginning.
fn is_consumer(name: &str) -> bool {
    check_cursor_name(name).is_ok() && !name.contains(['/', '*'])
}

/// Whether a rule can name this tenant. Each service has its own rules for such names, so this accepts all that a rule can hold.
fn is_tenant(name: &str) -> bool {
    (1..=TENANT_BYTES).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_graphic() && !b"/*,".contains(&byte))
}

impl<'a> Right<'a> {
    /// The right that a rule gives. Its name may end with `*`. `None`: there is no such rule.
    fn of_rule(rule: &'a str) -> Option<Self> {
        let beginning = |names: &'a str| names.strip_suffix('*').unwrap_or(names);
        let is_valid = |names: &'a str| match names.split_once('/') {
            Some((service, tenant)) => check_topic_name(service).is_ok() && is_tenant(tenant),
            None => names == "*" || check_topic_name(beginning(names)).is_ok(),
        };
        match (rule, rule.split_once(':')) {
            ("metrics", _) => Some(Right::Metrics),
            ("operate", _) => Some(Right::Operate),
            ("admin", _) => Some(Right::Admin),
            (_, Some(("read", names))) if is_valid(names) => Some(Right::Read(names)),
            (_, Some(("write", names))) if is_valid(names) => Some(Right::Write(names)),
            (_, Some(("cursor", names))) if names == "*" || is_consumer(beginning(names)) => Some(Right::Cursor(names)),
            _ => None,
        }
    }

    /// Whether only operators and administrators have this right.
    pub(crate) fn is_of_operators(&self) -> bool {
        matches!(self, Right::Operate | Right::Admin)
    }

    /// Whether no principal has this right, not even an administrator or the sender of a request to a public route.
    pub(super) fn is_of_nobody(&self) -> bool {
        matches!(
            self,
            Right::Read(PEOPLE_TOPIC)
                | Right::Write(PEOPLE_TOPIC)
                | Right::TenantRead(PEOPLE_TOPIC)
                | Right::TenantWrite(PEOPLE_TOPIC)
        )
    }

    /// The rule that gives this right, and no more than necessary.
    pub(crate) fn rule(self) -> String {
        match self {
            Right::Metrics => "metrics".into(),
            Right::Operate => "operate".into(),
            Right::Read(name) | Right::Write(name) if name.starts_with('_') => "admin".into(),
            Right::Read(name) => format!("read:{name}"),
            Right::Write(name) => format!("write:{name}"),
            Right::TenantRead(name) => Right::Read(name).rule(),
            Right::TenantWrite(name) => Right::Write(name).rule(),
            Right::Cursor(name) if is_consumer(name) => format!("cursor:{name}"),
            // In a rule, a star stands for any text. So no rule names exactly a consumer that has one.
            Right::Cursor(name) => match name.split_once('*') {
                Some((beginning, _)) if is_consumer(beginning) => format!("cursor:{beginning}*"),
                _ => "cursor:*".into(),
            },
            Right::Admin => "admin".into(),
        }
    }

    /// The same right, with a name that is short enough for a message.
    pub(crate) fn shortened(self) -> Self {
        let short = |name: &'a str| &name[..name.floor_char_boundary(TOPIC_NAME_BYTES)];
        match self {
            Right::Read(name) => Right::Read(short(name)),
            Right::Write(name) => Right::Write(short(name)),
            Right::Cursor(name) => Right::Cursor(short(name)),
            other => other,
        }
    }
}

/// Continues a sentence such as "billing may ...".
impl fmt::Display for Right<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Right::Metrics => f.write_str("see metrics"),
            Right::Read(name) | Right::TenantRead(name) => write!(f, "read {name}"),
            Right::Write(name) | Right::TenantWrite(name) => write!(f, "write {name}"),
            Right::Cursor(name) => write!(f, "change the cursors of {name}"),
            Right::Operate => f.write_str("operate the cluster"),
            Right::Admin => f.write_str("administer the cluster"),
        }
    }
}

/// The rules of a principal: `read:NAME` and `write:NAME` (a topic or a service; `*` at the end stands for any text),
/// `read:SERVICE/TENANT`, `write:SERVICE/TENANT`, `cursor:NAME`, `metrics`, `operate` and `admin`. Everything else is denied.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub(crate) struct Rules(BTreeSet<String>);

impl Rules {
    /// Rules that allow everything.
    pub(crate) fn all() -> Self {
        Rules(BTreeSet::from(["admin".into()]))
    }

    /// Parses rules. A role stands for its rules: `admin`, `operator`, `writer`, `reader` or `metrics`.
    ///
    /// # Errors
    /// [`LogError::Invalid`], which names the invalid rule and the valid ones, or asks for a rule if there is none.
    pub(crate) fn parse(texts: &[String]) -> Result<Self, LogError> {
        const VALID: &str = "read:NAME or write:NAME (a topic or a service, such as orders, order* or *; SERVICE/TENANT for one tenant), \
                             cursor:NAME (a cursor or a group, up to its first /), metrics, operate, admin, or a role (admin, operator, writer, reader, metrics)";
        if texts.is_empty() {
            return Err(LogError::Invalid(format!("no rule is given: expected {VALID}")));
        }

        let mut rules = BTreeSet::new();
        for text in texts {
            if let Some((_, role)) = ROLES.iter().find(|(name, _)| name == text) {
                rules.extend(role.iter().map(|rule| String::from(*rule)));
            } else if Right::of_rule(text).is_some() {
                rules.insert(text.clone());
            } else {
                let short = &text[..text.floor_char_boundary(QUOTED_BYTES)];
                return Err(LogError::Invalid(format!("invalid rule {short:?}: expected {VALID}")));
            }
        }

        let rules = Rules(rules);
        rules.check_tenant()?;
        Ok(rules)
    }

    /// Checks that the rules name at most one tenant, and that no other rule reaches beyond it.
    fn check_tenant(&self) -> Result<(), LogError> {
        let tenants = BTreeSet::from_iter(self.0.iter().filter_map(|rule| Some(split_tenant_rule(rule)?.1)));
        if let [one, another, ..] = Vec::from_iter(tenants)[..] {
            let why = format!("the rules name the tenants {one} and {another}: give each tenant its own credentials");
            return Err(LogError::Invalid(why));
        }

        for (service, tenant) in self.0.iter().filter_map(|rule| split_tenant_rule(rule)) {
            let wider = [Right::Read(service), Right::Write(service), Right::Operate];
            if let Some(right) = wider.into_iter().find(|right| self.allow(*right)) {
                return Err(LogError::Invalid(format!(
                    "one rule is limited to the tenant {tenant}, but another rule or a role may {right} for all tenants: remove one of them"
                )));
            }
        }
        Ok(())
    }

    /// Whether any rule names a tenant.
    pub(crate) fn has_tenant(&self) -> bool {
        self.0.iter().any(|rule| split_tenant_rule(rule).is_some())
    }

    /// The tenant that a rule for this service names.
    pub(crate) fn tenant(&self, service: &str) -> Option<&str> {
        let mut named = self.0.iter().filter_map(|rule| split_tenant_rule(rule));
        named.find(|(name, _)| *name == service).map(|(_, tenant)| tenant)
    }

    /// The rules of a stored grant. Rules that only a later version knows allow nothing.
    pub(crate) fn stored(texts: &[String]) -> Self {
        Rules(texts.iter().filter(|text| Right::of_rule(text).is_some()).cloned().collect())
    }

    /// Whether the rules allow a request that needs this right.
    pub(crate) fn allow(&self, right: Right<'_>) -> bool {
        let needed = right.rule();
        let matches = |rule: &String| match rule.strip_suffix('*') {
            Some(beginning) => needed.starts_with(beginning),
            None => *rule == needed || rule == "admin",
        };
        let accepts_tenant = matches!(right, Right::TenantRead(_) | Right::TenantWrite(_));
        self.0.iter().any(|rule| match rule.split_once('/') {
            Some((of_service, _)) => accepts_tenant && of_service == needed,
            None => matches(rule),
        })
    }

    /// The rules as [`Rules::parse`] accepts them, without roles, in alphabetical order.
    pub(crate) fn texts(&self) -> Vec<String> {
        self.0.iter().cloned().collect()
    }
}

/// The service and the tenant of a rule such as `read:campaign/mall-1`.
fn split_tenant_rule(rule: &str) -> Option<(&str, &str)> {
    rule.split_once(':')?.1.split_once('/')
}

/// Continues the sentence "it may: ...".
impl fmt::Display for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rights = self.0.iter().filter_map(|rule| Right::of_rule(rule)).map(|right| right.to_string());
        f.write_str(&rights.collect::<Vec<_>>().join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [Right<'_>; 8] = [
        Right::Cursor("mailer"),
        Right::Metrics,
        Right::Read("orders"),
        Right::Write("orders"),
        Right::Read("_audit"),
        Right::Write("_audit"),
        Right::Operate,
        Right::Admin,
    ];

    fn rules(texts: &[&str]) -> Rules {
        parse(texts).expect("valid rules")
    }

    fn parse(texts: &[&str]) -> Result<Rules, LogError> {
        Rules::parse(&texts.iter().map(|text| String::from(*text)).collect::<Vec<_>>())
    }

    #[test]
    fn rule_of_a_tenant_counts_only_where_tenants_are_expected() {
        let tenant = rules(&["read:orders/north"]);
        assert!(tenant.allow(Right::TenantRead("orders")) && rules(&["reader"]).allow(Right::TenantRead("orders")));
        assert_eq!((tenant.tenant("orders"), tenant.tenant("order")), (Some("north"), None));

        let others = [Right::TenantWrite("orders"), Right::TenantRead("order"), Right::Read("orders/north")];
        assert_eq!(ALL.into_iter().chain(others).find(|right| tenant.allow(*right)), None);

        for invalid in ["read:orders/", "read:orders/*", "read:*/north", "read:_people/north", "read:orders/a/b"] {
            parse(&[invalid]).expect_err(invalid);
        }
        parse(&["read:orders/north", "write:orders/south"]).expect_err("two tenants");
        for name in ["North", "_a", "a~b", "ada@example.com"] {
            assert_eq!(rules(&[&format!("read:orders/{name}")]).tenant("orders"), Some(name));
        }
    }

    #[test]
    fn tenant_gets_no_rule_that_reaches_other_tenants() {
        for wider in ["read:orders", "write:orders", "read:ord*", "reader", "operate", "admin"] {
            let refused = parse(&["read:orders/north", wider]).expect_err(wider).to_string();
            assert!(refused.contains("for all tenants"), "{refused}");
        }
        parse(&["read:orders/north", "read:prices", "metrics"]).expect("no other rule reaches the service");
    }

    #[test]
    fn each_role_allows_its_rights_and_no_others() {
        let metrics = Right::Metrics;
        let read = Right::Read("orders");
        let write = Right::Write("orders");
        let roles: [(&str, &[Right<'_>]); 5] = [
            ("metrics", &[metrics]),
            ("reader", &[metrics, read]),
            ("writer", &[metrics, read, write]),
            ("operator", &[metrics, read, Right::Cursor("mailer"), Right::Operate]),
            ("admin", &ALL),
        ];
        for (role, allowed) in roles {
            let rules = rules(&[role]);
            for right in ALL {
                assert_eq!(rules.allow(right), allowed.contains(&right), "{role}: {right:?}");
            }
            assert_eq!(Rules::parse(&rules.texts()), Ok(rules.clone()), "{role}");
            assert_eq!(Rules::stored(&rules.texts()), rules, "{role}");
        }
    }

    #[test]
    fn star_stands_for_the_end_of_a_name() {
        let rules = rules(&["read:order*", "write:receipts", "write:Order*"]);
        for (name, read, write) in [
            ("order", true, false),
            ("orders", true, false),
            ("Orders", false, true),
            ("reorder", false, false),
            ("receipts", false, true),
            ("receipts2", false, false),
            ("receipt", false, false),
            ("", false, false),
        ] {
            assert_eq!((rules.allow(Right::Read(name)), rules.allow(Right::Write(name))), (read, write), "{name:?}");
        }
    }

    #[test]
    fn rule_can_name_every_consumer_without_allowing_all() {
        for name in ["worker:consumer", "me@test", "my group", "_private", "bücher", "a*b"] {
            let exact = rules(&[&Right::Cursor(name).rule()]);
            assert!(exact.allow(Right::Cursor(name)), "{name}");
            assert!(!exact.allow(Right::Cursor("other")) && !exact.allow(Right::Cursor("*")), "{name}");
            assert_eq!(Rules::stored(&exact.texts()), exact);
        }
        assert!(rules(&["cursor:worker*"]).allow(Right::Cursor("worker:consumer")));
        assert!(!rules(&["cursor:worker"]).allow(Right::Cursor("worker:consumer")));
        assert!(!rules(&["cursor:a"]).allow(Right::Cursor("a*")));
    }

    #[test]
    fn invalid_rule_is_refused_with_the_valid_ones() {
        let invalid = [
            "",
            "*",
            "read",
            "read:",
            "read:_audit",
            "read:_*",
            "read:or ders",
            "read:o*s",
            "read:**",
            "cursor:",
            "cursor:team/a",
            "cursor:**",
            "cursor:a\n",
            "append:orders",
            "Admin",
            "admin:orders",
            " metrics",
        ];
        for rule in invalid {
            let refused = parse(&["metrics", rule]).expect_err(rule).to_string();
            let begin = format!("invalid rule {rule:?}: expected read:NAME or write:NAME (");
            assert!(refused.starts_with(&begin) && refused.contains("operate, admin, or a role"), "{refused}");
            assert_eq!(Rules::stored(&[rule.to_owned()]), Rules::default(), "it must allow nothing");
        }
        assert!(parse(&[]).expect_err("no rule").to_string().starts_with("no rule is given: expected read:NAME"));
        assert!(parse(&[&"ä".repeat(1 << 20)]).expect_err("too long").to_string().len() < 400);
    }
}
