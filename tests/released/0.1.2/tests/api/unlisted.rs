//! Generic methods, which `listed.py` omits, and which no other program here uses. They only need
//! to compile.

#![allow(dead_code)]

use nebula::trust::{Certificate, Token, TrustError};

fn trust() -> Result<(), TrustError> {
    let _: (Certificate, Vec<String>) = Certificate::inspect("certs")?;
    let _: Token = Token::read("certs", ["hubs.example.com"])?;
    Ok(())
}
