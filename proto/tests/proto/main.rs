//! Tests of the rules of RPCs, and of the adapters for their released forms.

mod released;
mod rules;
