"""Neutron components: the ML2, QoS and trunk drivers, the L3 plugin, and the worker."""
