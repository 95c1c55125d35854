<Project/>
