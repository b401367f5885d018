/** The names in the tests of `midonet doctor`, which the user's histories omit. */

/** The name of the test network, and the prefix of the other temporary objects. */
export const doctorNetwork = 'midonet-doctor'

/** The candidates for its subnet, which are unlikely to be in use. */
export const doctorSubnets = ['198.18.77.0/24', '198.19.77.0/24', '10.255.77.0/24'] as const

const pattern = new RegExp(`^${doctorNetwork}(-\\d+-([ab]|\\d+))?$`)

/** Returns whether a name is that of one of those objects. */
export function isOfDoctor(name: string): boolean {
  return pattern.test(name)
}
