/** The names in the tests of `midonet doctor`, which the user's histories omit. */

/** The name of the test network, and the prefix of the other temporary objects. */
export const doctorNetwork = 'midonet-doctor'

const pattern = new RegExp(`^${doctorNetwork}(-\\d+-([ab]|\\d+))?$`)

/** Returns whether a name is that of one of those objects. */
export function isOfDoctor(name: string): boolean {
  return pattern.test(name)
}
