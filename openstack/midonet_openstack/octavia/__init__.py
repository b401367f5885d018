"""Octavia components: the provider driver and its agent."""
