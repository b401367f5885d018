"""MidoNet for OpenStack. Objects are handed on as they are; the agents translate them."""
