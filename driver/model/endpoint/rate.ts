/**
 * Bandwidth limits of containers. The options name the directions as the container sees them. An endpoint with
 * a limit has a QoS policy of its own, whose directions are those of its port and thus the reverse.
 */

import { isDeepStrictEqual } from 'node:util'
import { containerOptionNames } from '../../../names/option-names.ts'
import { referenceMark } from '../../../topology/references.ts'
import type { Bandwidth } from '../../../topology/schema/qos.ts'
import type { Draft, Reader } from '../../../topology/store/store.ts'
import { DriverError } from '../../error.ts'

/** The names of the network and endpoint options. */
export const rateKeys = {
  ingress: containerOptionNames.ingressRate,
  egress: containerOptionNames.egressRate,
} as const

/** A limit, or the explicit absence of one, which overrides a default. */
export type Rate = Bandwidth | 'unlimited'

/** The limits for what a container receives (`ingress`) and sends (`egress`). */
export interface Rates {
  readonly ingress?: Rate | undefined
  readonly egress?: Rate | undefined
}

/** The range of rates in bits per second. */
export const limits = { rateMin: 1e3, rateMax: 400e9 } as const

/** Parses the rate options among `options`. @throws DriverError code `INVALID_OPTION` */
export function readRates(options: Readonly<Record<string, unknown>>): Rates {
  const read = (key: string) =>
    options[key] === undefined ? undefined : readRate(key, String(options[key]))
  return { ingress: read(rateKeys.ingress), egress: read(rateKeys.egress) }
}

/** Parses a rate such as `10mbit`, `10 Mbps`, `500k` or `2MB/s`. @throws DriverError code `INVALID_OPTION` */
export function readRate(key: string, text: string): Rate {
  if (/^(0|unlimited|none)$/i.test(text.trim())) return 'unlimited'
  const reject = (problem: string): never => {
    const given = JSON.stringify(text.slice(0, 40))
    throw new DriverError('INVALID_OPTION', `midonet: ${key}: ${given} ${problem}`)
  }
  const [, number, prefix = '', binary, unit = ''] =
    /^(\d{1,12}(?:\.\d{1,9})?) ?(?:([kmg])(i)?)?([a-z/]*)$/i.exec(text.trim()) ?? []
  const bits = bitsOf(unit)
  if (number === undefined || bits === undefined || prefix + unit === '')
    return reject(
      'is not a rate; use a number and a unit, such as 500kbit, 10mbit or 2MB/s, or unlimited',
    )
  const power = prefix === '' ? 0 : 'kmg'.indexOf(prefix.toLowerCase()) + 1
  const rate = Number(number) * bits * (binary === undefined ? 1000 : 1024) ** power
  if (rate < limits.rateMin || rate > limits.rateMax)
    return reject('is out of range; use 1kbit to 400gbit, or unlimited')
  return { kbps: Math.round(rate / 1000) }
}

/** Returns the bits in a unit. `mb` is rejected, because Docker reads it as bytes and others as bits. */
function bitsOf(unit: string): number | undefined {
  if (/^(B(ps|\/s)|[Bb]ytes?\/s)$/.test(unit)) return 8
  return /^(|bps|b\/s)$/.test(unit) || /^bits?(\/s)?$/i.test(unit) ? 1 : undefined
}

/** Returns whether any direction has a limit. */
export function isLimited({ ingress, egress }: Rates): boolean {
  return typeof ingress === 'object' || typeof egress === 'object'
}

/** Returns an endpoint's rates, with the defaults for the directions that it does not set. */
export function withDefaults(own: Rates, defaults: Rates): Rates {
  return { ingress: own.ingress ?? defaults.ingress, egress: own.egress ?? defaults.egress }
}

/**
 * Checks that limits can be enforced. `isBypassed` is true if Docker's gateway bridge carries the external
 * traffic. @throws DriverError code `INVALID_OPTION`
 */
export function checkRates(rates: Rates, isBypassed: boolean): void {
  if (isLimited(rates) && isBypassed)
    throw new DriverError(
      'INVALID_OPTION',
      'midonet: with org.midonet.gateway=docker, external traffic would bypass the bandwidth limit; ' +
        'remove one of these options',
    )
}

/** Stores the policy of an endpoint that has a limit. Returns the field that applies it to the port. */
export function putRatePolicy(
  draft: Draft,
  endpoint: string,
  rates: Rates,
): { qosPolicy?: string } {
  if (!isLimited(rates)) return {}
  draft.put('qosPolicy', ratePolicyOf(endpoint, rates))
  return { qosPolicy: policyId(endpoint) }
}

/** Returns whether an endpoint has the policy of its limits, if there are any. */
export function hasRatePolicy(reader: Reader, endpoint: string, rates: Rates): boolean {
  const stored = reader.get('qosPolicy', policyId(endpoint))
  return !isLimited(rates) || isDeepStrictEqual(stored, ratePolicyOf(endpoint, rates))
}

function ratePolicyOf(endpoint: string, { ingress, egress }: Rates) {
  return {
    id: policyId(endpoint),
    ...(typeof egress === 'object' && { bandwidth: egress }),
    ...(typeof ingress === 'object' && { outboundBandwidth: ingress }),
  }
}

/** Copies the policy of an endpoint from another topology. Returns the field that applies it to the port. */
export function copyRatePolicy(
  draft: Draft,
  from: Reader,
  endpoint: string,
): { qosPolicy?: string } {
  const policy = from.get('qosPolicy', policyId(endpoint))
  if (policy === undefined) return {}
  draft.put('qosPolicy', policy)
  return { qosPolicy: policy.id }
}

/** Deletes the policy of a deleted endpoint, unless a user has applied it to another device. */
export function deleteRatePolicy(draft: Draft, endpoint: string): void {
  const id = policyId(endpoint)
  if (draft.get('qosPolicy', id) !== undefined && !draft.isClaimed(referenceMark('qosPolicy', id)))
    draft.delete('qosPolicy', id)
}

function policyId(endpoint: string): string {
  return `${endpoint}-rate`
}
