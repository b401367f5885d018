/** The names in the tests of `midonet doctor`, which the user's histories omit. */

/** The name of the test network, and the prefix of the other temporary objects. */
export const doctorNetwork = 'midonet-doctor'

/** The candidates for its subnet, which are unlikely to be in use. Each is a /24. */
export const doctorSubnets = ['198.18.77.0/24', '198.19.77.0/24', '10.255.77.0/24'] as const

const pattern = new RegExp(`^${doctorNetwork}(-\\d+-([ab]|\\d+))?$`)

/** Returns whether a name is that of one of those objects. */
export function isOfDoctor(name: string): boolean {
  return pattern.test(name)
}

/** Returns whether a flow is the doctor's test. Names alone would let two containers evade the history. */
export function isDoctorsFlow({
  from,
  to,
  src,
  dst,
}: Readonly<Record<'from' | 'to' | 'src' | 'dst', string>>): boolean {
  const isInside = (address: string) =>
    doctorSubnets.some((subnet) => subnet === address.replace(/\d+$/, '0/24'))
  return [from, to].every(isOfDoctor) && [src, dst].every(isInside)
}
