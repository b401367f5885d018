/** Warnings about changes that succeed but probably do not have the intended effect. */
import { displayName } from '../../names/names.ts'
import type { Client, Item } from '../client.ts'
import type { Collection, Values } from '../resource/collection.ts'
import { at } from '../resource/field.ts'
import type { Printer } from './printer.ts'
import type { RuleOrder } from './rule-order.ts'

/** The number of hidden rules that a warning lists. */
const listedMax = 3

/** Returns the warning for a rule that never matches or has no effect. */
export async function uselessRuleWarning(
  printer: Printer,
  order: RuleOrder,
  index: number,
): Promise<string | undefined> {
  const earlier = order.hiddenBy(index)
  if (earlier !== undefined)
    return `this rule never matches, because ${await printer.rule(earlier)} comes first and matches all its packets`
  const later = order.repeatedBy(index)
  if (later === undefined) return undefined
  const isAccept = at(later, 'action.kind') === 'accept'
  const remedy = isAccept ? '; to deny other traffic, add a drop rule between them' : ''
  return `this rule has no effect, because ${await printer.rule(later)} treats its packets the same way${remedy}`
}

/** Returns the warning for a rule that hides later rules. */
export async function hidingRuleWarning(
  printer: Printer,
  order: RuleOrder,
  index: number,
): Promise<string | undefined> {
  const hidden = order.hides(index)
  const last = hidden.at(-1)
  if (last === undefined) return undefined
  const listed = await Promise.all(hidden.slice(0, listedMax).map((rule) => printer.rule(rule)))
  const more = hidden.length > listedMax ? ` and ${hidden.length - listedMax} more` : ''
  const rule = order.rules[index]
  const move = `chain ${await printer.reference('chain', String(rule?.chain))} rule ${rule?.id} set pos`
  return (
    `this rule hides ${listed.join(', ')}${more}, which can no longer match; ` +
    `to move it down, run: ${move} ${Number(last.position) + 1}`
  )
}

/** What lasts in place of an attribute of a container's port. */
const lastingAlternatives: readonly (readonly [RegExp, string])[] = [
  [/^qos-policy$/, 'the driver options org.midonet.ingress-rate and org.midonet.egress-rate'],
  [/filter$|port-groups?$|^rule$|^member$/, 'a security group (label org.midonet.security-groups)'],
  [/mirror|^tracerequest$/, "the network's bridge instead of the port"],
]

/** Returns the warnings for settings that are tied to the current port of a container. */
export async function containerWarnings(
  client: Client,
  collection: Collection,
  item: Item,
  values: Values,
): Promise<readonly string[]> {
  const given = [...values].filter(([, { text }]) => text !== undefined)
  const isPort = collection.name === 'port'
  const ports = given.flatMap(([name, { text = '' }]) => {
    if (isPort) return [{ id: item.id, setting: name }]
    const { refers, refersToOneOf } =
      collection.attributes.find((attribute) => attribute.name === name) ?? {}
    if (refersToOneOf !== undefined && text.startsWith('port:'))
      return [{ id: text.slice('port:'.length), setting: collection.name }]
    return refers === 'port' ? text.split(',').map((id) => ({ id, setting: collection.name })) : []
  })
  const warnings = new Set<string>()
  for (const { id, setting } of ports) {
    const endpoint = await client.find('endpoint', id)
    if (endpoint === undefined) continue
    const name = displayName(id, new Map(Object.entries(await client.names())))
    const [, alternative] = lastingAlternatives.find(([pattern]) => pattern.test(setting)) ?? []
    const remedy = alternative === undefined ? '' : `; for a lasting setting, use ${alternative}`
    warnings.add(
      `this ${setting} does not survive a restart of container ${name}, which gets a new port${remedy}`,
    )
    if (/filter$/.test(setting) && endpoint.securityGroups !== undefined)
      warnings.add(
        `this ${setting} replaces the security groups of container ${name} in that direction`,
      )
    if (
      /filter$/.test(setting) &&
      (at(endpoint, 'policy.ingress') ?? at(endpoint, 'policy.egress'))
    )
      warnings.add(
        `this ${setting} replaces the network policy of container ${name} in that direction`,
      )
  }
  return [...warnings]
}
