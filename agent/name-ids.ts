/** Ids in a text for people: Docker's names in their place, as it says them now. */

import { tellNames } from '../api/names.ts'
import type { DockerNetwork } from '../driver/engine/docker.ts'
import { namesIn } from '../driver/engine/names.ts'

/** Networks by their names, endpoints by their containers', all other ids by their first digits. */
export function nameIds(text: string, networks: readonly DockerNetwork[] | undefined): string {
  return tellNames(text, namesIn(networks ?? []))
}
