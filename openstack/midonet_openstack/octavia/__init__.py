"""What Octavia loads: the provider driver and its agent."""
