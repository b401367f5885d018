/**
 * The services that each project has had on this host, in lower case. A service stays after its containers have been
 * removed, as those of `docker compose run` are, so that a namesake of another project never takes its place in a list.
 */
import { nameLimits } from '../../topology/schema/docker.ts'
import type { Service } from './record.ts'
import type { StoredProject } from './records-file.ts'

/** The bounds of the record. */
export const limits = { projects: 1_024, services: nameLimits.services } as const

/** The dependencies of the record. */
export interface ProjectsDependencies {
  /** Returns the services of the containers that exist. */
  readonly present: () => readonly Service[]
  readonly onChange: () => void
  readonly warn: (what: string) => void
}

/** The services by project. */
export class Projects {
  readonly #dependencies: ProjectsDependencies
  /** The project that has changed last is the last one. */
  #services = new Map<string, readonly string[]>()

  constructor(dependencies: ProjectsDependencies) {
    this.#dependencies = dependencies
  }

  get stored(): readonly StoredProject[] {
    return [...this.#services].map(([name, services]) => ({ name, services }))
  }

  load(projects: readonly StoredProject[]): void {
    this.#services = new Map(projects.map(({ name, services }) => [name, services]))
  }

  servicesOf(project: string): readonly string[] {
    return this.#services.get(project.toLowerCase()) ?? []
  }

  /** Adds a service. It must be one that no image has forged. */
  note(service: Service | undefined): void {
    if (service?.project === undefined) return
    const { onChange, warn } = this.#dependencies
    const project = service.project.toLowerCase()
    const name = service.name.toLowerCase()
    const known = this.servicesOf(project)
    if (known.includes(name)) return
    if (known.length >= limits.services)
      return void warn(
        `project ${project} has had more than ${limits.services} services, so ${name} in its lists also ` +
          `matches other projects; write ${project}/${name}`,
      )
    this.#services.delete(project)
    if (this.#services.size >= limits.projects) this.#dropOldest()
    this.#services.set(project, [...known, name].sort())
    onChange()
  }

  /** Drops the oldest project, if possible one without a container. */
  #dropOldest(): void {
    const { present, warn } = this.#dependencies
    const used = new Set(present().map(({ project }) => project?.toLowerCase()))
    const names = [...this.#services.keys()]
    const dropped = names.find((name) => !used.has(name)) ?? names[0] ?? ''
    this.#services.delete(dropped)
    warn(`forgot the services of project ${dropped}, because ${limits.projects} projects are newer`)
  }
}
