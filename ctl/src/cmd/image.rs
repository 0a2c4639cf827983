//! `image`: images that the cluster stores itself, so that no registry is needed.

mod chunks;
pub(super) mod docker;
pub(super) mod push;

use goat_proto::v1::{ListImagesReply, ListImagesRequest, PushedImage, RemoveImageRequest};
use serde_json::json;

use super::file::report;
use crate::cli::ImageCommand;
use crate::client::{Client, ImagesClient, new_request_id};
use crate::command_context::CommandContext;
use crate::exit::Failure;
use crate::output::{age, format_bytes, or_dash, rfc3339};

/// The beginning of a digest that is shown.
const SHORT_DIGEST: usize = 12;

pub async fn run(context: &CommandContext, command: ImageCommand) -> Result<(), Failure> {
    match command {
        ImageCommand::Push { images } => {
            for name in images {
                let pushed = push::push(&context.client, &name, docker::inspect(&name)?, true).await?;
                let mut shown = row(&pushed.image);
                shown["sent_bytes"] = json!(pushed.sent_bytes);
                context.out.json_or_line(&shown, format_args!("{name}  {pushed}"))?;
            }
            Ok(())
        }
        ImageCommand::Ls { quiet } => ls(context, quiet).await,
        ImageCommand::Rm { references } => {
            for reference in references {
                let request = RemoveImageRequest { request_id: new_request_id(), reference: reference.clone() };
                context.client.unary(request, ImagesClient::remove_image).await?;
                report(context, &reference, "removed")?;
            }
            Ok(())
        }
    }
}

async fn list(client: &Client) -> Result<ListImagesReply, Failure> {
    client.unary(ListImagesRequest {}, ImagesClient::list_images).await
}

fn row(image: &PushedImage) -> serde_json::Value {
    json!({
        "digest": image.digest,
        "name": image.name,
        "tags": image.tags,
        "architecture": image.architecture,
        "size_bytes": image.size_bytes,
        "pushed_at": rfc3339(image.pushed_at_ms),
        "nodes": image.nodes,
        "copying_nodes": image.copying_nodes,
        "services": image.services,
    })
}

async fn ls(context: &CommandContext, is_quiet: bool) -> Result<(), Failure> {
    let mut images = list(&context.client).await?.images;
    images.sort_by(|a, b| (&a.name, b.pushed_at_ms).cmp(&(&b.name, a.pushed_at_ms)));
    if is_quiet {
        return context.out.names(images.iter().map(|image| &image.digest));
    }
    let line = |image: &PushedImage| {
        let copying = image.copying_nodes.iter().map(|node| format!("{node} (copying)"));
        vec![
            if image.tags.is_empty() { format!("({})", image.name) } else { image.tags.join(", ") },
            format!("{:.SHORT_DIGEST$}", image.digest),
            format_bytes(image.size_bytes),
            age(image.pushed_at_ms),
            or_dash(&image.nodes.iter().cloned().chain(copying).collect::<Vec<_>>().join(", ")),
            or_dash(&image.services.join(", ")),
        ]
    };
    context.out.list(&images, row, &["NAME", "DIGEST", "SIZE", "PUSHED", "NODES", "SERVICES"], line)
}
