"""MidoNet drivers for OpenStack. The agents translate the objects that they send."""
