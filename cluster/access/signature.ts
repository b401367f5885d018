/** The signatures of rosters, by the authority, and of a new authority, by the own key of a host. */
import { sign, verify } from 'node:crypto'
import { asSigned } from '../../migrations/cluster-ledger.ts'
import { publicKeyOf } from '../credentials.ts'
import { type Roster, rosterSchema, type Succession } from '../roster.ts'

/** Returns a roster with the signature of the authority. */
export function signRoster(roster: Roster, key: string): Roster {
  return rosterSchema.parse({ ...roster, signature: signatureOf(rosterText(roster), key) })
}

/** Returns whether the authority with the certificate `ca` has signed a roster. */
export function isSigned(roster: Roster, ca: string): boolean {
  return isValid(rosterText(roster), ca, roster.signature)
}

/** Announces a new authority. A removed voter has the key of the old one, so that key would prove nothing. */
export function signSuccession(
  { ca, generation, address }: Pick<Succession, 'ca' | 'generation' | 'address'>,
  hostKey: string,
): Succession {
  const signature = signatureOf(successionText({ ca, generation, address }), hostKey)
  return { ca, generation, address, signer: publicKeyOf(hostKey), signature }
}

/** Returns whether the key that an announcement names has signed it. */
export function isAuthentic(succession: Succession): boolean {
  return isValid(successionText(succession), succession.signer, succession.signature)
}

/** The schema puts the fields into one order. */
function rosterText({ signature: _, ...content }: Roster): string {
  return `MidoNet roster\n${JSON.stringify(asSigned(rosterSchema.parse(content)))}`
}

function successionText(succession: Pick<Succession, 'ca' | 'generation' | 'address'>): string {
  return `MidoNet succession\n${JSON.stringify([succession.ca, succession.generation, succession.address])}`
}

function signatureOf(text: string, key: string): string {
  return sign('sha256', Buffer.from(text), key).toString('base64')
}

function isValid(text: string, signer: string, signature: string | undefined): boolean {
  try {
    return verify('sha256', Buffer.from(text), signer, Buffer.from(signature ?? '', 'base64'))
  } catch {
    // The sender has chosen the key, which may be malformed.
    return false
  }
}
