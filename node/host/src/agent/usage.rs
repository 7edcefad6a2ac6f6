//! Measures the load of this node's instances.
