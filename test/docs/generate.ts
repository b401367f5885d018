/** `npm run docs`: rewrites the generated parts of the manual and of plugin.json. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { project } from '../../packaging/project.ts'
import { readProjectFile } from '../lab/install/manual.ts'
import { generators } from './generated.ts'

for (const [file, generate] of Object.entries(generators))
  writeFileSync(join(project, file), await generate(readProjectFile(file)))
