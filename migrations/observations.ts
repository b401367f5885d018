/** The addition of projects to the observations of versions 0.1.0 and 0.2.0, whose records 0.3.0 has carried over. */
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { z } from 'zod'
import { fromJsonLines, writeAtomic } from '../files/file.ts'

const texts = z.array(z.string())
const sets = ['ingress', 'egress', 'lookups', 'marks'] as const

const serviceSchema = z.looseObject({
  name: z.string(),
  project: z.string().optional(),
  ingress: texts.optional(),
  egress: texts.optional(),
  lookups: texts.optional(),
  marks: texts.optional(),
})

const observationSchema = z.looseObject({
  network: z.string(),
  networkKey: z.string().optional(),
  project: z.string().optional(),
  services: z.array(serviceSchema),
})

type Service = z.infer<typeof serviceSchema>
type Observation = z.infer<typeof observationSchema>

/** Rewrites the observations that have a service without a project. Throws if one cannot be written. */
export function migrateObservations(stateDir: string): void {
  const folder = join(stateDir, 'observations')
  const names = ifReadable(() => readdirSync(folder)) ?? []
  // An interrupted write leaves its draft.
  for (const name of names.filter((name) => !name.endsWith('.new'))) {
    const file = join(folder, name)
    const text = ifReadable(() => readFileSync(file, 'utf8')) ?? ''
    const [observation] = fromJsonLines(text, isObservation).values
    if (observation?.services.some(({ project }) => project === undefined))
      writeAtomic(file, JSON.stringify(withProjects(observation)), { mode: 0o600, flush: true })
  }
}

/**
 * An unreadable file is most likely current, and no filter depends on it, so it must not stop the agent. The agent
 * reports the file and does not replace it, and the next start examines it again.
 */
function ifReadable<Value>(read: () => Value): Value | undefined {
  try {
    return read()
  } catch {
    return undefined
  }
}

function isObservation(value: unknown): value is Observation {
  return observationSchema.safeParse(value).success
}

/** An old record belongs to the project of its network, and to those of the newer records with its name. */
function withProjects(observation: Observation): Observation {
  const { network, networkKey = network } = observation
  // Compose names a network PROJECT_KEY.
  const prefix = network.endsWith(`_${networkKey}`) && network.slice(0, -networkKey.length - 1)
  const project = observation.project ?? (prefix || undefined)
  const services = observation.services.filter((service) => service.project !== undefined)
  for (const old of observation.services.filter((service) => service.project === undefined)) {
    const namesakes = services.filter(({ name }) => name === old.name)
    for (const namesake of namesakes) addEntries(namesake, old)
    const hasOwner = namesakes.some((service) => service.project === (project ?? service.project))
    if (!hasOwner) services.push({ ...old, project: project ?? '' })
  }
  return { ...observation, project, services }
}

function addEntries(to: Service, from: Service): void {
  for (const set of sets) to[set] = [...new Set([...(from[set] ?? []), ...(to[set] ?? [])])]
}
