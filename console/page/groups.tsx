/** The page that edits security groups and their rules. */
import type { GroupView, TopologyView } from '../../api/console-view.ts'
import type { PageProps } from '../agent.ts'
import { Badge, Choice, counted, Field, type Fields, Filter, Form, matcher } from '../parts.tsx'
import { type Propose, useReview } from '../review.tsx'

const protocols: Readonly<Record<string, number | undefined>> = {
  tcp: 6,
  udp: 17,
  icmp: 1,
  any: undefined,
}

/** Renders the page. */
export function Groups({ view: { topology }, query }: PageProps) {
  const [propose, review] = useReview()
  const matches = matcher(query.filter)
  const groups = topology.groups.filter(({ name, rules }) =>
    matches(name, ...rules.map(({ text }) => text)),
  )
  const create = (fields: Fields) =>
    propose(`Create group ${fields('Name')}`, {
      op: 'create',
      kind: 'chain',
      value: { name: fields('Name') },
    })
  return (
    <>
      <h1>Security groups</h1>
      <div class="fields">
        <Filter value={query.filter} hint="Group, port or address" />
      </div>
      {groups.length === 0 && (
        <p class="empty">{query.filter ? 'No group matches.' : 'No security groups exist.'}</p>
      )}
      {groups.map((group) => (
        <Group key={group.id} {...{ group, topology, propose }} />
      ))}
      <h2>New group</h2>
      <Form name="Create group" submit={create}>
        <Field name="Name" hint="web" />
      </Form>
      <datalist id="groups">
        {topology.addressGroups.map(({ id, name }) => (
          <option key={id} value={name} />
        ))}
      </datalist>
      {review}
    </>
  )
}

function Group({
  group,
  topology,
  propose,
}: {
  group: GroupView
  topology: TopologyView
  propose: Propose
}) {
  const { id, name, observes, members, rules } = group
  const side = name.endsWith('-out') ? 'To' : 'From'
  const add = (fields: Fields) => {
    const position = (rules.at(-1)?.position ?? 0) + 1
    const value = {
      chain: id,
      position,
      condition: conditionOf(fields, side, topology),
      action: { kind: 'accept' },
    }
    propose(`Add a rule to ${name}`, { op: 'create', kind: 'rule', value })
  }
  const mode = observes ? 'Enforce' : 'Observe'
  const toggle = () =>
    propose(`${mode} ${name}`, {
      op: 'patch',
      kind: 'chain',
      id,
      value: { observes: observes ? null : true },
    })
  const remove = () =>
    propose(`Delete group ${name}`, { op: 'delete', kind: 'chain', id, cascade: true })
  return (
    <section class="card" aria-label={`Group ${name}`}>
      <div class="row">
        <h2>
          {name} <Badge tone="plain">{counted(members, 'member')}</Badge>{' '}
          {observes && <Badge tone="bad">not enforced</Badge>}
        </h2>
        <button type="button" onClick={toggle}>
          {mode}
        </button>
        {members === 0 && (
          <button type="button" onClick={remove}>
            Delete
          </button>
        )}
      </div>
      {rules.length === 0 && <p>The group has no rules, so only replies are allowed.</p>}
      {rules.map((rule) => (
        <div class="row" key={rule.id}>
          <span>{rule.text}</span>
          <button
            type="button"
            aria-label={`Remove ${rule.text}`}
            onClick={() =>
              propose(`Remove “${rule.text}” from ${name}`, {
                op: 'delete',
                kind: 'rule',
                id: rule.id,
              })
            }
          >
            Remove
          </button>
        </div>
      ))}
      <Form name={`Add a rule to ${name}`} button="Accept" submit={add}>
        <Choice name="Protocol" options={Object.keys(protocols)} />
        <Field
          name="Ports"
          hint="443 or 8000-8080; all if empty"
          pattern="\d{1,5}(-\d{1,5})?"
          isOptional
        />
        <Field name={side} hint="Group or network; all if empty" list="groups" isOptional />
      </Form>
    </section>
  )
}

/** Builds a rule condition from the form. The agent validates it. */
function conditionOf(fields: Fields, side: 'From' | 'To', { addressGroups }: TopologyView): object {
  const [protocol, ports, other] = [protocols[fields('Protocol')], fields('Ports'), fields(side)]
  const [first, last = first] = ports.split('-').map(Number)
  const [end, group] = [
    side === 'From' ? 'src' : 'dst',
    addressGroups.find(({ name }) => name === other),
  ]
  const network = other.includes('/') ? other : `${other}/${other.includes(':') ? 128 : 32}`
  return {
    ...(protocol !== undefined && { protocol: { is: protocol } }),
    ...(ports !== '' && { dstPorts: { is: { first, last } } }),
    ...(other !== '' &&
      (group ? { [`${end}Group`]: { is: group.id } } : { [end]: { is: network } })),
  }
}
