/** The page that edits security groups and their rules. */
import { useState } from 'preact/hooks'
import type { TopologyView } from '../../api/console-view.ts'
import type { ChainSummary, GroupSummary } from '../../api/inspect-view.ts'
import type { PageProps } from '../agent.ts'
import { ContainerLinks } from '../links.tsx'
import {
  Badge,
  Choice,
  counted,
  current,
  Field,
  type Fields,
  Filter,
  Form,
  InputError,
  matcher,
  usePages,
} from '../parts.tsx'
import { type Propose, usePropose } from '../review.tsx'
import { peerChoices, protocols, putRules } from '../rule-form.ts'

/** The number of groups shown initially and added by "Show more". */
const groupsShown = 10

interface Editing {
  readonly topology: TopologyView
  /** Undefined for a read-only token. */
  readonly propose: Propose | undefined
}

type Rule = ChainSummary['rules'][number]

/** Renders the page. */
export function Groups({ view, query }: PageProps) {
  const { topology } = view
  const propose = usePropose(view)
  const matches = matcher(query.filter)
  const matching = topology.groups.filter(({ name, members, inbound, outbound }) => {
    const rules = [...inbound.rules, ...(outbound?.rules ?? [])].map(({ text }) => text)
    return matches(
      name,
      rules,
      members.map((member) => member.name),
    )
  })
  matching.sort((a, b) => Number(b.name === query.filter) - Number(a.name === query.filter))
  const groups = matching.filter((group) => group.isUsed)
  const chains = matching.filter((group) => !group.isUsed)
  const create = (fields: Fields) =>
    propose?.(`Create group ${fields('Name')}`, (now) => creation(fields('Name'), now))
  return (
    <>
      <h1>Security groups</h1>
      <div class="fields">
        <Filter value={query.filter} hint="Group, member, port or address" />
      </div>
      {groups.length === 0 && (
        <p class="empty">{query.filter ? 'No group matches.' : 'No security group is in use.'}</p>
      )}
      <GroupList groups={groups} topology={topology} propose={propose} />
      {chains.length > 0 && (
        <details>
          <summary>{counted(chains.length, 'unused chain')}</summary>
          <p class="hint">A named chain becomes a security group when a container joins it.</p>
          <GroupList groups={chains} topology={topology} propose={propose} />
        </details>
      )}
      {propose && (
        <>
          <h2>New group</h2>
          <Form name="Create group" submit={create}>
            <Field name="Name" hint="web" />
          </Form>
        </>
      )}
      <datalist id="peers">
        {peerChoices(topology).map((choice) => (
          <option key={choice} value={choice} />
        ))}
      </datalist>
    </>
  )
}

/** Creates the chains that the first member would create, so that both directions can be edited at once. */
function creation(name: string, { groups }: TopologyView): readonly object[] {
  if (groups.some((group) => group.name === name || group.outbound?.name === name))
    throw new InputError(`A group or chain named ${name} already exists.`)
  const [id, chain] = [crypto.randomUUID(), crypto.randomUUID()]
  const rule = { id: crypto.randomUUID(), chain, position: 1, action: { kind: 'accept' } }
  return [
    { op: 'create', kind: 'chain', value: { id, name } },
    { op: 'create', kind: 'chain', value: { id: chain, name: `${name}-out` } },
    { op: 'create', kind: 'rule', value: rule },
  ]
}

function GroupList({ groups, ...editing }: Editing & { groups: readonly GroupSummary[] }) {
  const [shown, more] = usePages(groups, 'group', groupsShown)
  return (
    <>
      {shown.map((group) => (
        <Group key={group.inbound.id} group={group} {...editing} />
      ))}
      {more}
    </>
  )
}

function Group({ group, ...editing }: Editing & { group: GroupSummary }) {
  const { name, isUsed, members, inbound, outbound } = group
  const noun = isUsed ? 'Group' : 'Chain'
  const remove = () =>
    editing.propose?.(`Delete ${noun.toLowerCase()} ${name}`, () =>
      [inbound, outbound].flatMap((chain) =>
        chain ? { op: 'delete', kind: 'chain', id: chain.id, cascade: true } : [],
      ),
    )
  return (
    <section class="card" aria-label={`${noun} ${name}`}>
      <div class="title">
        <h2>{name}</h2>
        {members.length === 0 && editing.propose && (
          <button type="button" onClick={remove}>
            Delete
          </button>
        )}
      </div>
      <p class="hint">
        {members.length === 0 ? 'No members' : `${counted(members.length, 'member')}: `}
        <ContainerLinks containers={members} filter={name} />
      </p>
      <p class="hint">
        A container joins if it is created with the label{' '}
        <code>org.midonet.security-groups={name}</code>.
      </p>
      <div class="columns">
        <Rules group={name} direction="inbound" chain={inbound} {...editing} />
        {outbound ? (
          <Rules group={name} direction="outbound" chain={outbound} {...editing} />
        ) : (
          <div>
            <h3 class="title">Outbound</h3>
            <p class="hint">
              Everything is accepted. The outbound rules are created with the first member.
            </p>
          </div>
        )}
      </div>
    </section>
  )
}

interface RulesProps extends Editing {
  readonly group: string
  readonly direction: 'inbound' | 'outbound'
  readonly chain: ChainSummary
}

function Rules(props: RulesProps) {
  const { group, direction, chain, propose } = props
  const { id, observes, rules } = chain
  const [shown, more] = usePages(rules, 'rule')
  const stop = rules.findIndex(({ isCatchAll }) => isCatchAll)
  const mode = observes ? 'Enforce' : 'Observe'
  const title = `${mode} the ${direction} rules of ${group}`
  const toggle = () =>
    propose?.(title, () => [
      { op: 'patch', kind: 'chain', id, value: { observes: observes ? null : true } },
    ])
  const acceptsAll = rules[stop]?.text.startsWith('accept')
  return (
    <div>
      <div class="title">
        <h3>
          {direction === 'inbound' ? 'Inbound' : 'Outbound'}{' '}
          {observes && <Badge tone="warning">not enforced</Badge>}
        </h3>
        {propose && (
          <button type="button" aria-label={title} onClick={toggle}>
            {mode}
          </button>
        )}
      </div>
      {shown.map((rule, at) => (
        <RuleRow key={rule.id} {...props} rule={rule} isReached={stop === -1 || at <= stop} />
      ))}
      {more}
      {stop === -1 && (
        <p class="hint">All other traffic {observes ? 'would be' : 'is'} denied, except replies.</p>
      )}
      {propose && (
        <details>
          <summary>New {direction} rule</summary>
          {acceptsAll && (
            <p class="hint">New rules make a difference once you remove “accept everything”.</p>
          )}
          <RuleForm {...props} />
        </details>
      )}
    </div>
  )
}

function RuleRow({ isReached, ...props }: RulesProps & { rule: Rule; isReached: boolean }) {
  const { group, topology, propose, rule } = props
  const [isEditing, setEditing] = useState(false)
  const remove = () =>
    propose?.(`Remove “${rule.text}” from ${group}`, () => [
      { op: 'delete', kind: 'rule', id: rule.id },
    ])
  return (
    <>
      <div class="row">
        <span>
          {rule.text} {!isReached && <Badge tone="warning">never reached</Badge>}
        </span>
        {propose && rule.id in topology.ruleFields && (
          <button
            type="button"
            aria-label={`Edit ${rule.text}`}
            aria-expanded={isEditing}
            onClick={() => setEditing(!isEditing)}
          >
            Edit
          </button>
        )}
        {propose && (
          <button type="button" aria-label={`Remove ${rule.text}`} onClick={remove}>
            Remove
          </button>
        )}
      </div>
      {isEditing && <RuleForm {...props} onSaved={() => setEditing(false)} />}
    </>
  )
}

/** The form that changes `rule`, or adds one. */
function RuleForm(props: RulesProps & { rule?: Rule; onSaved?: () => void }) {
  const { group, direction, chain, topology, propose, rule, onSaved } = props
  const side = direction === 'inbound' ? 'From' : 'To'
  const title = rule
    ? `Change an ${direction} rule of ${group}`
    : `Add an ${direction} rule to ${group}`
  const values = rule && topology.ruleFields[rule.id]
  const submit = (fields: Fields) =>
    propose?.(title, (now) => {
      const chains = now.groups.flatMap(({ inbound, outbound }) => [inbound, outbound ?? []].flat())
      const own = current(chains, chain)
      return putRules(fields, side, own, now, rule && current(own.rules, rule))
    }).then(onSaved)
  return (
    <Form name={title} button={rule ? 'Change rule' : 'Add rule'} submit={submit}>
      <Choice name="Protocol" options={Object.keys(protocols)} value={values?.protocol} />
      <Field name="Ports" hint="80,443 or 8000-8080 or all" value={values?.ports} isOptional />
      <Field name={side} hint="Group, network, IP or anywhere" value={values?.peer} list="peers" />
    </Form>
  )
}
