/** The entry that `midonet run` offers for a denial of its job. */
import type { ReportLine } from '../../api/report.ts'
import { parseEntry } from '../../topology/policy/entry.ts'
import { isListable } from '../entries.ts'
import { findObstacle, wordingOf } from './denials.ts'
import { lookupNeed, type Need, parseAll } from './need.ts'
import { type ServiceSources, Services } from './services.ts'

/** Returns the offer for a denied line of an endpoint. The job chooses the names, so an entry is always exact. */
export function offerFor(
  sources: ServiceSources,
  endpoint: string,
  { unit, destination, entries }: ReportLine,
): ReportLine['offer'] {
  const services = new Services(sources)
  const owner = services.ofEndpoint(endpoint) ?? services.get('', endpoint)
  const direction = 'egress'
  const needs =
    unit === 'lookups'
      ? [lookupNeed(owner, destination)]
      : entries
          .filter((text) => isListable(text, direction))
          .map((text): Need => ({ owner, direction, entry: parseEntry(text, direction) }))
  const listed = parseAll(owner.lists?.policy.egress ?? [], direction)
  const need = needs.find((one) => findObstacle(services, listed, one) === undefined)
  return need && wordingOf(services, need)
}
