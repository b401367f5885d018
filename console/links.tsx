/** Links to the pages of containers, networks and groups. */
import type { TopologyView } from '../api/console-view.ts'
import type { ContainerRef } from '../api/inspect-view.ts'
import { linkTo } from './address.ts'
import { Commas } from './parts.tsx'

/** The number of containers that a list names. */
const listedMax = 12

/** Returns the address of a container's page. */
export function containerLink({ name, host }: ContainerRef): string {
  return linkTo('container', { name, host })
}

/** Renders a container's name as a link to its page. */
export function ContainerLink({ container }: { container: ContainerRef }) {
  return (
    <a href={containerLink(container)} title={`on ${container.host}`}>
      {container.name}
    </a>
  )
}

/** Renders a name, optionally with a port, as a link if exactly one container has it. */
export function NameLink({ name, topology }: { name: string; topology: TopologyView }) {
  const [container, other] = topology.containers.filter(
    (container) => container.name === name.split(':')[0],
  )
  return container && !other ? <a href={containerLink(container)}>{name}</a> : name
}

/** Renders the first containers of a list. The rest links to the Networks page with `filter`. */
export function ContainerLinks({
  containers,
  filter,
}: {
  containers: readonly ContainerRef[]
  filter: string | undefined
}) {
  const links = containers
    .slice(0, listedMax)
    .map((container) => <ContainerLink key={containerLink(container)} container={container} />)
  const rest = containers.length - links.length
  return (
    <>
      <Commas items={links} />
      {rest > 0 && (
        <>
          {' and '}
          <a href={linkTo('networks', { filter })}>{rest.toLocaleString('en')} more</a>
        </>
      )}
    </>
  )
}

/** Renders group names as links to their rules. */
export function GroupLinks({ groups }: { groups: readonly string[] }) {
  const links = groups.map((name) => (
    <a key={name} href={linkTo('groups', { filter: name })}>
      {name}
    </a>
  ))
  return <Commas items={links} />
}
