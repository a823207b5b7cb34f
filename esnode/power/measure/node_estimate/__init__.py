"""Estimates a node's draw from its devices' readings and a late or noisy node meter. No I/O."""
