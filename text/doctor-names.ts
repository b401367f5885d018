/** The names in the connectivity test of `midonet doctor`, which the user's histories omit. */

/** The name of the test network, and the prefix of its containers. */
export const doctorNetwork = 'midonet-doctor'

/** The candidates for its subnet, which are unlikely to be in use. */
export const doctorSubnets = ['198.18.77.0/24', '198.19.77.0/24', '10.255.77.0/24'] as const

const pattern = new RegExp(`^${doctorNetwork}(-\\d+-[ab])?$`)

/** Returns whether a name is that of the test network or of one of its containers. */
export function isOfDoctor(name: string): boolean {
  return pattern.test(name)
}
