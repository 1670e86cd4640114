//! The routes of a listener, grouped by place (a path, a mounted path prefix, or the fallback), and checked for conflicts.
//!
//! **Invariant**: axum accepts all paths of a [`RouteTable`]. An invalid path would make axum panic.
use super::{
    endpoint::{Access, Endpoint},
    routes::{Alias, Place, Route, Routes},
};
use crate::{config::ConfigError, security::access::Right};
use axum::http::Method;
use std::collections::BTreeMap;

/// The first segment of the node's own paths. Exceptions are paths that other tools expect, such as `/metrics` and `/livez`.
const PREFIX: &str = "/_corduroy";

/// The endpoints of each place. No two of them are for the same requests.
#[derive(Clone)]
pub(crate) struct RouteTable(pub(super) BTreeMap<Place, Vec<Endpoint>>);

impl RouteTable {
    /// Resolves the aliases, and checks that the routes fit together.
    pub(crate) fn new(Routes { routes, aliases }: Routes) -> Result<Self, ConfigError> {
        let mut table = RouteTable(BTreeMap::new());
        for Route { place, endpoint } in routes {
            table.insert(place, endpoint)?;
        }

        for Alias { alias, path } in aliases {
            let missing = || ConfigError::Http(format!("{alias} cannot be an alias of {path}: there is no such route"));
            for mut endpoint in table.0.get(&Place::Path(path.clone())).ok_or_else(missing)?.clone() {
                endpoint.declared.operation.fields.remove("operationId");
                table.insert(Place::Path(alias.clone()), endpoint)?;
            }
        }

        table.check_paths()?;
        Ok(table)
    }

    fn insert(&mut self, place: Place, endpoint: Endpoint) -> Result<(), ConfigError> {
        let added = &endpoint.declared;
        let others = || self.0.get(&place).into_iter().flatten().map(|other| &other.declared);
        let is_reserved = !added.is_built_in && place.path().is_some_and(is_reserved);

        let mistake = if added.access == Access::Contradictory {
            format!("{} is public and needs credentials: keep one of these rules", name(&place, &endpoint))
        } else if is_reserved {
            format!("the HTTP path {place} is taken: everything under {PREFIX}/ belongs to the node")
        } else if others().any(|other| other.is_built_in != added.is_built_in) {
            format!("the HTTP path {place} is taken by the node, or by its console")
        } else if others().any(|other| other.method == added.method) {
            format!("there are two routes for {}", name(&place, &endpoint))
        } else {
            self.0.entry(place).or_default().push(endpoint);
            return Ok(());
        };
        Err(ConfigError::Http(mistake))
    }

    /// Puts the paths into the matcher that axum uses, which finds the invalid ones and those that overlap.
    fn check_paths(&self) -> Result<(), ConfigError> {
        let mut matcher = matchit::Router::new();
        for place in self.0.keys() {
            let invalid = |why: &str| ConfigError::Http(format!("invalid HTTP path {place}: {why}"));
            let patterns = match place {
                Place::Path(path) => vec![path.clone()],
                Place::Mount(path) if path.ends_with('/') => {
                    return Err(invalid("that of `mount` must not end with a slash. For all paths, use `fallback`"));
                }
                Place::Mount(path) if path.contains("{*") => {
                    return Err(invalid("that of `mount` cannot have a wildcard"));
                }
                Place::Mount(path) => vec![path.clone(), format!("{path}/"), format!("{path}/{{*rest}}")],
                Place::Fallback => Vec::new(),
            };

            for pattern in patterns {
                if !pattern.starts_with('/') {
                    return Err(invalid("it must begin with a slash"));
                }
                if pattern.split('/').any(|segment| segment.starts_with([':', '*'])) {
                    return Err(invalid("write parameters in braces, such as {id}"));
                }
                matcher.insert(pattern, ()).map_err(|error| match error {
                    matchit::InsertError::Conflict { with } => {
                        ConfigError::Http(format!("the HTTP paths {place} and {with} match the same requests"))
                    }
                    error => invalid(&error.to_string()),
                })?;
            }
        }
        Ok(())
    }

    pub(super) fn endpoints(&self) -> impl Iterator<Item = (&Place, &Endpoint)> {
        self.0.iter().flat_map(|(place, endpoints)| endpoints.iter().map(move |endpoint| (place, endpoint)))
    }

    /// Warns of likely mistakes: routes without an access rule, and rights that name something other than a service of the program.
    pub(crate) fn warnings(&self, services: &[&str]) -> Vec<String> {
        let mut warnings = Vec::new();
        for (place, endpoint) in self.endpoints() {
            let route = name(place, endpoint);
            let rights = match &endpoint.declared.access {
                Access::Undeclared => {
                    warnings.push(no_rule(&route));
                    continue;
                }
                Access::Needs(rights) => rights,
                _ => continue,
            };

            for right in rights {
                if let Right::Read(name) | Right::Write(name) | Right::TenantRead(name) | Right::TenantWrite(name) =
                    right
                    && !services.contains(name)
                {
                    warnings.push(format!(
                        "{route} needs the right to {right}, and the program has no such service: unless {name} is a \
                         topic, correct the name"
                    ));
                }
            }
        }
        warnings
    }
}

/// Whether a path is one that only the node may have.
pub(super) fn is_reserved(path: &str) -> bool {
    path.strip_prefix(PREFIX).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The name of a route in messages, such as `POST /seats/{id}`.
pub(super) fn name(place: &Place, endpoint: &Endpoint) -> String {
    match endpoint.declared.method.as_ref().map(Method::as_str) {
        Some(method) => format!("{method} {place}"),
        None => place.to_string(),
    }
}

pub(super) fn no_rule(route: &str) -> String {
    format!(
        "{route} has no rule, so a cluster with a cluster key refuses it to everybody: add .needs(RIGHT) or .public() to \
         its endpoint"
    )
}
