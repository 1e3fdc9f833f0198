//! Checker of the final state of the shopping carts.

use dunlin_check::oracle::{Rule, Violation};

/// The acknowledged changes of all carts.
#[derive(Debug, Default)]
pub struct CartHistory {
    /// Each cart and item that must be present in the end.
    pub items: Vec<(String, String)>,
    /// Carts that any acknowledged deletion must remove.
    pub deletable: Vec<String>,
    /// Carts whose deletion was acknowledged.
    pub deleted: Vec<String>,
    /// Number of carts and items that clients have named.
    pub numbers_used: usize,
}

impl CartHistory {
    /// Returns a cart to delete, whose items need no longer be present.
    pub fn begin_deletion(&mut self) -> Option<String> {
        let cart = self.deletable.pop()?;
        self.items.retain(|(other, _)| *other != cart);
        Some(cart)
    }

    /// Checks the converged table. `versions` returns the siblings of a cart, each a comma-separated list of items.
    ///
    /// # Errors
    ///
    /// Returns a violation if an item is missing, or a deleted cart is present.
    pub fn check(&self, versions: impl Fn(&str) -> Vec<String>) -> Result<(), Violation> {
        for (cart, item) in &self.items {
            let found = versions(cart);
            if !found.iter().flat_map(|items| items.split(',')).any(|other| other == item) {
                let message = format!("cart {cart} lacks {item}, and has {found:?}");
                return Err(Violation { rule: Rule::ACKNOWLEDGED_WRITE_LOST, message });
            }
        }

        let Some(cart) = self.deleted.iter().find(|cart| !versions(cart).is_empty()) else { return Ok(()) };
        Err(Violation {
            rule: Rule::RESURRECTION,
            message: format!("cart {cart} is present after its deletion"),
        })
    }
}
