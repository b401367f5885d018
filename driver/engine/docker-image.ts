/** The labels of images. In the containerd image store, one id names several platforms, each with its own labels. */
import type Dockerode from 'dockerode'
import { z } from 'zod'
import { unlessGone } from './docker-swarm.ts'

const platformSchema = z.object({
  os: z.string(),
  architecture: z.string(),
  variant: z.string().optional(),
})

/** The platform of an image from which a container was created. */
export type ImagePlatform = z.infer<typeof platformSchema>

const manifestSchema = z.object({ platform: platformSchema.nullish() }).nullish()
/** Docker's API has the first field, and its files have the others. */
const containerSchema = z.object({
  ImageManifestDescriptor: manifestSchema,
  ImageManifest: manifestSchema,
  ImagePlatform: platformSchema.nullish(),
})

/** Returns the platform in any description of a container. Only the containerd image store has a manifest. */
export function platformOf(description: unknown): { readonly platform?: ImagePlatform } {
  const { data } = containerSchema.safeParse(description)
  const manifest = data?.ImageManifestDescriptor ?? data?.ImageManifest
  const platform = manifest && (manifest.platform ?? data?.ImagePlatform)
  return platform ? { platform } : {}
}

/** Returns the labels of an image, or undefined if Docker cannot show that platform of it. */
export async function readImageLabels(
  docker: Dockerode,
  id: string,
  platform: ImagePlatform | undefined,
): Promise<Readonly<Record<string, string>> | undefined> {
  // Dockerode's own method sends no query.
  const request = {
    method: 'GET',
    path: `/images/${id}/json?`,
    options: platform ? { platform: JSON.stringify(platform) } : {},
    statusCodes: { 200: true, 404: 'no such image' },
  }
  const image = await unlessGone(
    new Promise<Partial<Dockerode.ImageInspectInfo>>((resolve, reject) =>
      docker.modem.dial(request, (error, result) =>
        error ? reject(error) : resolve(result as object),
      ),
    ),
  )
  // Docker 28.0 ignores the option, and prefers the host's platform.
  if (platform !== undefined && image?.Architecture !== platform.architecture) return undefined
  return image && (image.Config?.Labels ?? {})
}
