"""What Neutron loads: drivers of ML2, QoS and trunks, the L3 plugin, and one worker."""
