"""Latent faults: faults that have no effect until the next failover or restore."""
