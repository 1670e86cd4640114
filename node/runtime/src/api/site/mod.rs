//! Assembles the HTTP port of a node from the built-in routes, the web console, and the routes of the embedding program.
//!
//! - `probes`: health checks, metrics and errors, which need no log. `sign_in` signs browsers in. `cluster` shows nodes
//!   and leaders.
//! - `topics` lists, creates and deletes topics, and resets a cursor. `records` appends, reads and commits. `search`
//!   finds records in all partitions.
//! - `people` forgets a person, and shows where their key may still be.
//! - `newcomer` answers while a node waits until a running cluster admits it.
mod cluster;
mod newcomer;
mod people;
mod probes;
mod records;
mod search;
mod sign_in;
mod topics;

pub(crate) use cluster::serve_reports;
pub(crate) use newcomer::serve_newcomer;

use crate::{
    api::{
        console::{self, Console, ConsolePage},
        http::{self, Document, HandlerState, KeyLookup, Listener, RouteTable, Routes, docs, problem::ProblemKinds},
        operations,
        shared::Shared,
        streams,
    },
    config::ConfigError,
    engine::calls::Services,
    telemetry::Gauge,
};
use axum::{Extension, Router, http::Extensions};
use futures::future::BoxFuture;
use std::{collections::BTreeMap, sync::Arc};

pub(crate) type MakeGauges = Arc<dyn Fn(Services) -> BoxFuture<'static, Vec<Gauge>> + Send + Sync>;

/// What a program adds to the HTTP port.
#[derive(Default)]
pub(crate) struct Site {
    pub(crate) routes: Routes,
    pub(crate) pages: Vec<ConsolePage>,
    pub(crate) problems: ProblemKinds,
    /// Values for handlers, by type.
    pub(crate) values: Extensions,
    pub(crate) key_lookups: BTreeMap<&'static str, KeyLookup>,
    pub(crate) gauges: Vec<MakeGauges>,
    /// The program stores the keys of people.
    pub(crate) has_people: bool,
    /// Version of the program. `None`: the version of this crate.
    pub(crate) version: Option<&'static str>,
}

impl Site {
    pub(crate) fn version(&self) -> &'static str {
        self.version.unwrap_or(env!("CARGO_PKG_VERSION"))
    }

    /// Checks the routes and the kinds of problems. Returns warnings about the routes of a program with these services.
    pub(crate) fn check(&self, services: &[&str]) -> Result<Vec<String>, ConfigError> {
        let table = RouteTable::new(self.api().merge(self.console()))?;
        self.document(&table)?;
        Ok(table.warnings(services))
    }

    /// Creates the router for the port, and the state that its handlers share with those of gRPC.
    pub(crate) fn router(self, shared: &Shared) -> Result<(Router, Arc<HandlerState>), ConfigError> {
        let api = self.api();
        let table = RouteTable::new(api.clone().merge(self.console()))?;
        let state = Arc::new(HandlerState {
            document: self.document(&table)?,
            values: self.values.clone(),
            problems: self.problems.clone(),
            key_lookups: self.key_lookups.clone(),
            ..HandlerState::new(shared)
        });

        // The pages get their data from a router of their own. If they called the router that they are part of, that
        // router would never be dropped.
        let for_pages = http::router(table, &state, Listener::Console);
        let console = Console::new(shared.services(), for_pages, self.version(), &self.all_pages());
        let all = api.merge(self.console().layer(Extension(console)));
        Ok((http::router(RouteTable::new(all)?, &state, Listener::Node), state))
    }

    /// All routes but those of the console.
    fn api(&self) -> Routes {
        let of_node = Routes::new()
            .merge(probes::routes(self.gauges.clone()))
            .merge(sign_in::routes())
            .merge(docs::routes())
            .merge(cluster::routes())
            .merge(topics::routes())
            .merge(records::routes())
            .merge(search::routes())
            .merge(streams::routes())
            .merge(operations::routes())
            .merge(if self.has_people { people::routes() } else { Routes::new() });
        of_node.built_in().merge(self.routes.clone())
    }

    /// The routes of the console, and `/` unless the program has it.
    fn console(&self) -> Routes {
        let pages = self.all_pages();
        let has_index = !self.routes.serves_root() && pages.iter().all(|page| page.path() != "/");
        console::routes(pages).merge(if has_index { console::index() } else { Routes::new() }).built_in()
    }

    fn all_pages(&self) -> Vec<ConsolePage> {
        [console::first_pages(), self.pages.clone(), console::last_pages()].concat()
    }

    fn document(&self, table: &RouteTable) -> Result<Document, ConfigError> {
        self.problems.check()?;
        Document::new(table, self.version(), &self.problems)
    }
}

#[cfg(test)]
mod tests;
