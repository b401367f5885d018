/** The constants that the netavark plugin and the agent share. */

/** The search domain of Podman's containers. */
export const podmanDomain = 'dns.podman'
