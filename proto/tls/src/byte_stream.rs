//! A connection, encrypted or not.
use std::fmt;
use tokio::io::{AsyncRead, AsyncWrite};

/// The bytes of a connection, encrypted or not.
pub trait ByteStream: AsyncRead + AsyncWrite + fmt::Debug + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + fmt::Debug + Send + Unpin> ByteStream for S {}
